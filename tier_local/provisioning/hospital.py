"""A hospital's machine: its settings, its key and first policy, and the kit from its network's answer."""

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from collegium.system.files import atomic_write
from collegium.system.settings_file import InvalidSettingsError, read_settings, render_toml
from contracts.sanitize import describe_validation_error
from contracts.task.base_model import BaseModelSpec
from tier_local.errors import InvalidInputError
from tier_local.files import make_output_folder
from tier_local.job.exchange import SiteFile
from tier_local.network import SiteName
from tier_local.provisioning import provision
from tier_local.provisioning.kit import Kit, Role
from tier_local.training import model_cache

SETTINGS_FILE = "hospital.toml"
_SETTINGS_HEADER = """\
# The settings of this hospital's site; `collegium hospital doctor` tries them.
# Paths start at this file's folder. Start the site again after a change.

"""


class HospitalSettings(BaseModel):
    """``hospital.toml``."""

    model_config = ConfigDict(frozen=True, extra="forbid", use_attribute_docstrings=True)

    name: SiteName
    """The hospital's name in its network. It stands in its certificate, so it cannot be changed later."""
    network: Annotated[str, Field(min_length=1, max_length=100)]
    """The network's name."""
    ca_fingerprint: Annotated[str, Field(pattern=r"^(?i:SHA256:)?([0-9A-Fa-f]{2}:?){32}$")]
    """The fingerprint of the network's authority, as the network told it by telephone. An answer of any other
    authority is refused."""
    data_folder: Path
    """The records: train.jsonl to learn from, heldout.jsonl to vote with. The policy must name it."""
    model_cache: Path = Path("models")
    """The folder of base models. The site only reads it."""
    policy_file: Path = Path("policy/policy.json")
    """What this hospital permits. Keep it in a folder of its own."""
    state_folder: Path = Path("state")
    """Where the log of all that left the hospital is kept."""
    kit: Path = Path("kit")
    """The folder with the hospital's key and certificate."""
    threads: Annotated[int, Field(ge=1, le=256)] = 1
    """Threads to compute with."""

    @classmethod
    def read(cls, path: Path) -> Self:
        """The settings in a file, with absolute paths. Raises InvalidInputError."""
        try:
            return read_settings(cls, path)
        except InvalidSettingsError as error:
            raise InvalidInputError(str(error)) from error

    @property
    def request_file(self) -> Path:
        """What goes to the network; it holds no secret."""
        return self.kit / provision.REQUEST_FOLDER / f"{self.name}.request.zip"

    @property
    def has_kit(self) -> bool:
        """Whether the network's answer has been taken."""
        return (self.kit / "startup").exists()

    def signed_file(self, settings_file: Path) -> Path:
        """Where the network's answer is looked for."""
        return settings_file.with_name(self.name + provision.SIGNED_SUFFIX)

    def site_file(self) -> SiteFile:
        """What the site's processes work with."""
        workspace = Kit(self.kit.resolve(), Role.SITE, self.name).workspace
        return SiteFile(
            site=self.name,
            data_folder=self.data_folder.resolve(),
            model_cache=self.model_cache.resolve(),
            threads=self.threads,
            progress_file=workspace / "progress.json",
            process_file=workspace / "process",
            recipient=f"the server of {self.network}",
            # Not resolved: a link in the policy's place is to be seen, and refused, by who reads it.
            policy_file=self.policy_file.absolute(),
            state_folder=self.state_folder.absolute(),
        )


def default_policy(site: str, data_folder: Path) -> dict[str, object]:
    """Return the default policy: no task is approved, and no error's words leave. ``docs/policy.md``."""
    return {
        "schema": "collegium.policy/1",
        "site": site,
        "tasks": [],
        "base_models": "any",
        "precisions": "any",
        "trainers": ["builtin"],
        "max_completion_tokens": None,
        "datasets": [{"folder": str(data_folder.resolve()), "uses": ["train", "evaluate"]}],
        "work": {
            "max_steps_per_round": 10_000,
            "max_epochs_per_round": None,
            "max_steps_per_day": None,
            "max_steps_per_task": None,
        },
        "resources": {"max_memory_bytes": None, "gpu_memory_fraction": 1.0},
        "hours": None,
        "min_records": 1,
        "min_group_records": 5,
        "max_replies_per_day": 500,
        "privacy": None,
        "share_error_messages": False,
        "share_egress_summary": False,
        "kill_switch_file": "STOP",
    }


def write_policy(file: Path, policy: dict[str, object]) -> None:
    """Where others can write a policy, or beside it, it counts as none; whatever the user's umask is."""
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    atomic_write(file, (json.dumps(policy, indent=2, ensure_ascii=False) + "\n").encode(), is_private=True)


def render_settings(values: Mapping[str, object]) -> str:
    """A ``hospital.toml`` with these values; None is left out. Raises InvalidInputError where one is wrong."""
    provision.check_site_name(str(values["name"]))
    try:
        HospitalSettings.model_validate({name: value for name, value in values.items() if value is not None})
    except ValidationError as error:
        raise InvalidInputError(describe_validation_error(error)) from None
    return _SETTINGS_HEADER + render_toml(HospitalSettings, values)


def init_hospital(settings_file: Path, text: str | None) -> HospitalSettings:
    """Make what is missing of settings, folders, policy, key and request. Raises InvalidInputError, OSError."""
    if text is not None:
        atomic_write(settings_file, text.encode(), is_private=True)
    hospital = HospitalSettings.read(settings_file)
    hospital.kit.mkdir(mode=0o700, parents=True, exist_ok=True)
    make_output_folder(hospital.model_cache)
    hospital.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not hospital.policy_file.exists():
        write_policy(hospital.policy_file, default_policy(hospital.name, hospital.data_folder))
    if not hospital.has_kit and not hospital.request_file.exists():
        create_signing_request(hospital)
    return hospital


def create_signing_request(hospital: HospitalSettings) -> None:
    """A new key and its request; a kit keeps its old key until it is answered. Raises InvalidInputError."""
    provision.create_request(hospital.request_file.parent, hospital.network, hospital.name, Role.SITE)


def prepare_kit(hospital: HospitalSettings, settings_file: Path) -> Kit:
    """The kit, made or renewed by an answer that has come, and as the settings are now.

    Raises:
        InvalidInputError: there is neither kit nor answer, the answer is not this hospital's, or a folder is missing.
    """
    signed_file = hospital.signed_file(settings_file)
    if signed_file.exists():
        try:
            provision.install_kit(
                hospital.request_file.parent, signed_file, hospital.ca_fingerprint, hospital.kit
            )
        except InvalidInputError as error:
            raise InvalidInputError(
                f"{signed_file} is not the answer of the authority in {settings_file} to {hospital.request_file}; "
                f"remove it, and ask the network for another ({error})"
            ) from error
        signed_file.unlink()
    if not hospital.has_kit:
        raise InvalidInputError(missing_certificate_message(hospital, settings_file))
    kit = Kit.load(hospital.kit)
    if kit.name != hospital.name:
        raise InvalidInputError(
            f"{settings_file} names {hospital.name}, and {kit.folder} is the kit of {kit.name}"
        )
    for folder in (hospital.data_folder, hospital.model_cache):
        # The site can never read a folder that is not there when it starts.
        if not os.access(folder, os.R_OK | os.X_OK):
            raise InvalidInputError(
                f"{folder} is missing, or the site's user cannot read it; {settings_file} names it. "
                "Root lets that user read records by `collegium hospital init --data-folder FOLDER`"
            )
    expires_unix_s = int(kit.certificate().valid_until.timestamp())
    kit.write_site_file(
        hospital.site_file().model_copy(update={"certificate_expires_unix_s": expires_unix_s})
    )
    return kit


def fetch_base_model(hospital: HospitalSettings, spec: BaseModelSpec, at: Path | None) -> Path:
    """Take a task's base model into the cache, unless it is there; its folder. Raises InvalidInputError."""
    if not model_cache.model_path(spec.digest, hospital.model_cache).is_dir():
        if (spec.source.kind == "folder") != (at is not None):
            how = "get that folder from the task's author, and name it with" if at is None else "leave out"
            raise InvalidInputError(f"the task's base model is {spec.source}: {how} --at")
        if (found := model_cache.add(spec.source, hospital.model_cache, at)) != spec.digest:
            raise InvalidInputError(
                f"that is another model ({found}) than the task's ({spec.digest}): remove "
                f"{model_cache.model_path(found, hospital.model_cache)}, and ask the task's author"
            )
    return model_cache.find(spec, hospital.model_cache)


def missing_certificate_message(hospital: HospitalSettings, settings_file: Path) -> str:
    """What to do while the network has not answered."""
    return (
        f"{hospital.name} has no certificate yet: send {hospital.request_file} to the network, "
        f"and put its answer at {hospital.signed_file(settings_file)}"
    )
