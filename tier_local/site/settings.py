"""A site's local settings, and its local log. This module imports neither torch nor NVFlare."""

import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError, field_validator

from contracts.sanitize import describe_validation_error
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import AttnImplementation, DeviceSetting
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.common.files import read_input
from tier_local.common.network import SiteName
from tier_local.common.rules import Rule
from tier_local.privacy.keys import Identity
from tier_local.site.policy.schema import ROOT_DATASET, Policy, read_policy
from tier_local.site.workers.agent import WorkerPlan
from tier_local.site.workers.settings import WorkerSettings

if TYPE_CHECKING:
    import torch

SITE_LOG_FILE = "site.log"
MAX_SITE_LOG_BYTES = 16 << 20
"""A server can cause any number of lines. A larger log replaces `site.log.1`."""
SITE_FILES_VARIABLE = "COLLEGIUM_SITE_FILES"
"""Environment variable that tells a site's processes which folder holds their `SiteFile`."""


class SiteFile(BaseModel):
    """A site's local settings. Neither jobs nor other sites can change them."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    site: SiteName
    data_folder: Path
    dataset: str | None = None
    """Set during a job, when `data_folder` is that of this data set."""
    model_cache: Path
    threads: int
    device: DeviceSetting = "auto"
    attn_implementation: AttnImplementation | None = None
    micro_batch_tokens: int | None = None
    workers: WorkerSettings | None = None
    """None works in the site's own process."""
    idle_timeout_seconds: float | None = None
    """Idle time after which the model is freed. None keeps it until the cache is closed."""
    progress_file: Path
    recipient: str = "the network's server"
    """Who receives the replies, as written to the egress log."""
    is_simulated: bool = False
    """Whether the whole network runs on this machine. The site's key then follows from its name."""
    adds_noise: bool = Field(True, exclude=True)
    """False trains a private task without noise. Only `without_noise` sets it: no file or message can."""
    log_trainer_output: bool = False
    """Whether the site's log gets a plugin's errors and its trainer's output, which may quote records."""
    policy_file: Path
    state_folder: Path
    """Holds the egress log, the consent ledger, the checkpoints and the local log."""
    certificate_expires_unix_s: int | None = None
    """Expiry of the site's TLS certificate, if it has one. The server sees it on every connection anyway."""
    key_file: Path | None = None
    """The certificate's private key, which signs the site's keys in secure aggregation and in a swarm."""

    @field_validator("adds_noise")
    @classmethod
    def _require_noise(cls, adds_noise: bool) -> bool:
        if not adds_noise:
            raise ValueError("only `collegium simulate --no-noise` trains without noise")
        return adds_noise

    def without_noise(self) -> Self:
        """Return the settings of a simulated site that trains without noise, and so without privacy."""
        if not self.is_simulated or self.key_file is not None:
            raise InvalidInputError(f"{self.site} is not a simulated site, so it must add its noise")
        return self.model_copy(update={"adds_noise": False})

    @property
    def work_folder(self) -> Path:
        """The folder for the unnamed temporary files of adapters."""
        return self.progress_file.parent

    @property
    def worker_plan(self) -> WorkerPlan | None:
        """The settings from which the site's worker processes are started, or None if it has no workers."""
        if self.workers is None:
            return None
        return WorkerPlan(
            settings=self.workers, device=self.device, threads=self.threads, model_cache=self.model_cache
        )

    @property
    def local_device(self) -> DeviceSetting:
        """The device that the site uses on its own machine: `cpu` if its workers run elsewhere."""
        return "cpu" if self.workers is not None and self.workers.is_remote else self.device

    @classmethod
    def load(cls, folder: Path, site: str) -> Self:
        """Read a site's local settings from `<site>.json` in `folder`.

        Raises:
            InvalidInputError: The file is missing or invalid.
        """
        path = folder / f"{site}.json"
        try:
            return cls.model_validate_json(read_input(path, "the site file"))
        except ValidationError as error:
            raise InvalidInputError(
                f"site file {path}: {describe_validation_error(error, 'the file')}"
            ) from error

    def write(self, path: Path) -> None:
        """Write this object to `path` as JSON."""
        path.write_text(self.model_dump_json(indent=2))

    def build_compute_options(self, device: "torch.device") -> ComputeOptions:
        """Return the site's options for a model on `device`, to which its `device` setting has resolved."""
        return ComputeOptions(
            device,
            self.threads,
            self.attn_implementation,
            self.micro_batch_tokens,
            adds_noise=self.adds_noise,
        )

    def with_dataset(self, name: str) -> Self:
        """Return these settings with the folder of a data set."""
        folder = self.data_folder if name == ROOT_DATASET else self.data_folder / name
        return self.model_copy(update={"data_folder": folder, "dataset": name})

    def select_dataset(self, task_digest: str) -> Self:
        """Return these settings with the data set of a task's grant, unless they have one already."""
        try:
            grant = read_policy(self.policy_file).grants.get(task_digest)
        except PolicyRefusalError:
            # Admission meets the same error, and reports it.
            return self
        return self if grant is None or self.dataset else self.with_dataset(grant.dataset)

    def load_identity(self, rule: Rule) -> Identity:
        """Return the key by which peers know the site. Without one, raise a refusal under `rule`."""
        if self.key_file is not None:
            return Identity.from_pem(self.site, self.key_file.read_bytes())
        if not self.is_simulated:
            raise PolicyRefusalError(rule, "the site has no certificate to sign with")
        return Identity.for_simulation(self.site)

    def require_own_pin(self, policy: Policy, rule: Rule) -> None:
        """Raise a refusal under `rule` unless the policy's `peers` list this site with its current key."""
        if policy.peers.get(self.site) != (own := self.load_identity(rule).fingerprint):
            raise PolicyRefusalError(rule, f"peers.{self.site} must be {own}")

    def log_locally(self, message: str) -> None:
        """Append a line to `site.log`, which never leaves the hospital."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW
        try:
            self.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            if (
                path := self.state_folder / SITE_LOG_FILE
            ).exists() and path.stat().st_size > MAX_SITE_LOG_BYTES:
                path.replace(path.with_name(f"{SITE_LOG_FILE}.1"))
            descriptor = os.open(path, flags, 0o600)
        except OSError:
            # This must not mask the error that is being logged.
            return
        stamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        with os.fdopen(descriptor, "a") as file:
            file.write(f"{stamp} {message}".replace("\n", " ").rstrip() + "\n")

    def log_skipped(self, causes: Mapping[str, int]) -> None:
        """Log how often an `ErrorBoundary` has caught each error."""
        for cause, count in causes.items():
            self.log_locally(f"skipped the records that cause this error: {cause} ({count} times)")


def load_site_file(site: str) -> SiteFile:
    """Read a site's local settings from `$COLLEGIUM_SITE_FILES/<site>.json`.

    Raises:
        InvalidInputError: The variable is not set, or the file is missing or invalid.
    """
    folder = os.environ.get(SITE_FILES_VARIABLE)
    if folder is None:
        raise InvalidInputError(f"the site was started without {SITE_FILES_VARIABLE}")
    return SiteFile.load(Path(folder), site)
