"""A summary of a plugin's contents for the person who approves it."""

from pydantic import BaseModel

from contracts.sanitize import sanitize_line
from contracts.task.plugin import PluginWheel


class PluginReview(BaseModel):
    """A plugin's entry points, dependencies and file sizes in bytes.

    `locked` has the SHA-256 hashes of the wheels that may be installed, for each `NAME==VERSION`.
    """

    digest: str
    name: str
    kinds: dict[str, str]
    trainers: dict[str, str]
    requirements: list[str]
    locked: dict[str, list[str]]
    files: dict[str, int]
    warnings: list[str]

    def __str__(self) -> str:
        rows = [
            ("Plugin", self.name),
            ("Digest", self.digest),
            *(("Kind", f"{name} = {target}") for name, target in self.kinds.items()),
            *(("Trainer", f"{name} = {target}") for name, target in self.trainers.items()),
            *(("File", f"{name} ({size:,} bytes)") for name, size in self.files.items()),
            *(("Needs", each) for each in self.requirements),
            *(("Locked", f"{name} sha256:{each}") for name, hashes in self.locked.items() for each in hashes),
            *(("WARNING", each) for each in self.warnings),
        ]
        return "\n".join(sanitize_line(f"{label + ':':<9}{text}") for label, text in rows)


def review_plugin(wheel: PluginWheel) -> PluginReview:
    """Describe a plugin without running any of its code."""
    warnings = ["Its code sees your records, and decides what your updates contain."]
    if wheel.kinds:
        warnings.append("A task's ε holds only if its kind treats each patient alone, and remembers none.")
    if wheel.lock:
        warnings.append(
            "The locked packages run with it, and may hold compiled code. They need your trust too."
        )
    return PluginReview(
        digest=wheel.digest,
        name=wheel.name,
        kinds=dict(wheel.kinds),
        trainers={name: f"{each.target} ({each.interface})" for name, each in wheel.trainers.items()},
        requirements=list(map(str, wheel.requirements)),
        locked={f"{each.name}=={each.version}": list(each.hashes) for each in wheel.lock},
        files={name: len(data) for name, data in wheel.files.items()},
        warnings=warnings,
    )
