"""A summary of a plugin's contents for the person who approves it."""

from pydantic import BaseModel

from contracts.sanitize import sanitize_line
from contracts.task.plugin import PluginWheel


class PluginReview(BaseModel):
    """A plugin's entry points, dependencies and file sizes in bytes."""

    digest: str
    name: str
    kinds: dict[str, str]
    trainers: dict[str, str]
    requirements: list[str]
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
            *(("WARNING", each) for each in self.warnings),
        ]
        return "\n".join(sanitize_line(f"{label + ':':<9}{text}") for label, text in rows)


def review_plugin(wheel: PluginWheel) -> PluginReview:
    """Describe a plugin without running any of its code."""
    warnings = ["Its code sees your records, and decides what your updates contain."]
    if wheel.kinds:
        warnings.append("A kind runs inside the site's own process, so it could bypass the policy.")
    if wheel.requirements:
        warnings.append("The digest does not cover the dependencies, which come from your package index.")
    return PluginReview(
        digest=wheel.digest,
        name=wheel.name,
        kinds=dict(wheel.kinds),
        trainers={name: f"{each.target} ({each.interface})" for name, each in wheel.trainers.items()},
        requirements=list(map(str, wheel.requirements)),
        files={name: len(data) for name, data in wheel.files.items()},
        warnings=warnings,
    )
