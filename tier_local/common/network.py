"""A network's configuration: its name, sites and runtime environment. The hub never sees it."""

import time
from collections.abc import Collection
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    StringConstraints,
    ValidationError,
    model_validator,
)

from collegium.common.system.settings_file import (
    InvalidSettingsError,
    read_settings,
    require_safe_paths,
    resolve_paths,
)
from contracts.digests import Digest
from contracts.sanitize import describe_validation_error
from contracts.versions import NODE_SETTINGS
from tier_local.common.devices import AttnImplementation, DeviceSetting
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_user_text

SITE_NAME_PATTERN = r"^[a-z][a-z0-9\-]{0,39}$"
SiteName = Annotated[str, StringConstraints(pattern=SITE_NAME_PATTERN)]
"""A hospital's name in the federation. Restricted because it is used in paths and command lines."""

RESERVED_SITE_NAMES = frozenset({"server"})
MAX_SILENCE_S = 35.0
"""Three missed heartbeats, after which a job does without a site if it can."""
_ABANDONED_SECONDS = 10.0
_MAX_WAITING_SHARE = 0.9
"""Fraction of a job's time that may pass waiting for sites. The rest is for aggregating their replies."""


class Site(BaseModel):
    """One hospital of the network.

    Paths apply only to sites that run on this machine; `data_folder` holds `train.jsonl` and `heldout.jsonl`.
    In production each hospital configures its own paths, and the network knows at most its policy's digest.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: SiteName
    """The hospital's name in the network."""
    data_folder: Path | None = None
    """The folder with its records, for `simulator`."""
    policy_file: Path | None = None
    """The hospital's policy. Without one, each job gets the default policy and a new state folder."""
    state_folder: Path | None = None
    """The folder for the hospital's egress log."""
    policy_digest: Digest | None = None
    """The policy digest that the network approves for this hospital. The policy file must match it."""
    validates_only: bool = False
    """Whether the hospital takes part only in validations, so that no round asks or waits for it."""
    log_trainer_output: bool = False
    """Whether the site's log gets a plugin's errors and its trainer's output, which may quote records."""

    @model_validator(mode="after")
    def _a_policy_has_a_log(self) -> Self:
        if (self.policy_file is None) != (self.state_folder is None):
            raise ValueError("policy_file and state_folder must be set together")
        return self


class Roster(BaseModel):
    """The sites that the server asks to do a job.

    Attributes:
        sites: Their names, sorted.
        min_sites: Number of successful replies that the job needs.
        reply_deadline_unix_s: Sites that have not replied by then are left out.
        approved_policy_digests: The policy with which the network approved the task, for sites that have one.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    sites: tuple[SiteName, ...]
    min_sites: int
    reply_deadline_unix_s: float
    approved_policy_digests: dict[SiteName, Digest] = {}


class Network(BaseModel):
    """A network of hospitals and how its inner rounds run: the `network` table of `node.toml`."""

    model_config = ConfigDict(frozen=True, extra="forbid", use_attribute_docstrings=True)

    name: Annotated[str, Field(min_length=1, max_length=100)]
    """The network's name."""
    sites: Annotated[tuple[Site, ...], Field(min_length=1, max_length=100)]
    """The hospitals. Each has a `name` and optionally a `policy_digest`, the policy that the network
    approves on its behalf. One with `validates_only = true` takes no part in rounds.
    """
    environment: Literal["simulator", "production"] = "simulator"
    """`production` runs rounds at the hospitals; `simulator` runs them in one process on this machine,
    without NVFlare. The simulator needs a `data_folder` for each site.
    """
    admin_kit: Annotated[Path | None, Field(examples=["federation/admin"])] = None
    """The NVFlare admin kit, with which the node submits jobs to the network's server."""
    min_sites: Annotated[int | None, Field(ge=1, examples=[2])] = None
    """Minimum number of hospitals that must reply in a round. A round asks all that are ready for its task.
    Default: 1; in the simulator, all. A swarm always needs all, and secure aggregation at least three.
    """
    reply_timeout_seconds: Annotated[float | None, Field(gt=0, examples=[3600])] = None
    """Timeout for a hospital's reply, counted from the job request. The job then continues without it.
    The inner rounds of a job share this time. Capped at 90% of the time that is left for the job, which is
    also the default if `min_sites` lets the job do without a hospital. The simulator waits for every site.
    """
    standing_job_timeout_seconds: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 21_600
    """Idle timeout of a task's NVFlare job. Later work starts a new job. That of a task which is over, or
    which one of its hospitals has left, ends within a minute.
    """
    tracking: Annotated[
        str | None,
        Field(
            pattern=r"^(mlflow:https?://[^/]|tensorboard:.|wandb:([\w.\-]+/)?[\w.\-]+$)",
            examples=["tensorboard:state/curves"],
        ),
    ] = None
    """Destination of the network's metrics: `mlflow:http://HOST:PORT`, `tensorboard:FOLDER` or
    `wandb:ENTITY/PROJECT`.
    """
    model_cache: Annotated[Path | None, Field(examples=["models"])] = None
    """The model cache folder, for `simulator`."""
    threads_per_site: Annotated[int, Field(ge=1, le=256)] = 1
    """CPU threads for each site, for `simulator`."""
    device: DeviceSetting = "auto"
    """The device of all sites, for `simulator`: `auto`, `cpu`, `cuda` or `cuda:N`."""
    attn_implementation: Annotated[AttnImplementation | None, Field(examples=["sdpa"])] = None
    """The attention implementation, for `simulator`: `eager`, `sdpa` or `flash_attention_2`."""

    @model_validator(mode="after")
    def _site_names_are_unique_and_free(self) -> Self:
        names = [site.name for site in self.sites]
        if len(set(names)) != len(names):
            raise ValueError("site names must be unique")
        if taken := RESERVED_SITE_NAMES.intersection(names):
            raise ValueError(f"a site cannot be named {min(taken)!r}")
        return self

    @model_validator(mode="after")
    def _validate_min_sites(self) -> Self:
        if self.required_sites > len(self.training_sites):
            raise ValueError("min_sites: exceeds the number of sites")
        return self

    @model_validator(mode="after")
    def _environment_has_what_it_needs(self) -> Self:
        if self.environment == "production":
            if self.admin_kit is None:
                raise ValueError("admin_kit: required in the production environment")
        elif self.model_cache is None:
            raise ValueError(f"model_cache: required in the {self.environment} environment")
        elif without := [site.name for site in self.sites if site.data_folder is None]:
            raise ValueError(
                f"sites: {without[0]!r} needs a data_folder in the {self.environment} environment"
            )
        return self

    @property
    def training_sites(self) -> tuple[Site, ...]:
        """The hospitals that take part in rounds."""
        return tuple(site for site in self.sites if not site.validates_only)

    def select_training_sites(self) -> Self:
        """Return a copy with only the `training_sites`. Raises `InvalidInputError` if there is none."""
        if not self.training_sites:
            raise InvalidInputError(
                f"all hospitals of {self.name} only validate: see `collegium node validate`"
            )
        return self.model_copy(update={"sites": self.training_sites})

    @property
    def required_sites(self) -> int:
        """The number of sites that must reply for a job to succeed: `min_sites`, or its default."""
        # A simulation that lost a hospital would answer another question than the one that was asked.
        available = len(self.training_sites)
        return self.min_sites or (min(1, available) if self.environment == "production" else available)

    def select_sites(self, unready: Collection[str], min_sites: int = 1) -> Self:
        """Return a copy without the sites that are not ready for a job, and with at least this quorum.

        If too few would remain, all stay, so that the job fails with a hospital's own reason.
        """
        required = max(self.required_sites, min_sites)
        ready = tuple(site for site in self.sites if site.name not in unready)
        return self.model_copy(
            update={"sites": ready if len(ready) >= required else self.sites, "min_sites": required}
        )

    def build_roster(self, deadline_unix_s: float) -> Roster:
        """Return whom the server asks, and for how long, in a job that starts now and has this deadline."""
        if self.reply_timeout_seconds is None and self.required_sites >= len(self.training_sites):
            # If the submitter dies before aborting the job, the sites must not work on.
            reply_deadline_unix_s = deadline_unix_s + _ABANDONED_SECONDS
        else:
            now_unix_s = time.time()
            available_s = _MAX_WAITING_SHARE * (deadline_unix_s - now_unix_s)
            reply_deadline_unix_s = now_unix_s + min(self.reply_timeout_seconds or available_s, available_s)
        return Roster(
            sites=tuple(sorted(site.name for site in self.sites)),
            min_sites=self.required_sites,
            reply_deadline_unix_s=reply_deadline_unix_s,
            approved_policy_digests={
                site.name: site.policy_digest for site in self.sites if site.policy_digest
            },
        )

    @classmethod
    def read(cls, path: Path) -> Self:
        """Load the configuration from a node's TOML settings, or from a standalone JSON file.

        Relative paths are resolved against the file's folder.

        Raises:
            InvalidInputError: The file is missing or invalid, or this process is root and the file names a
                path that another user controls. The message names the field.
        """
        try:
            if path.suffix == ".toml":
                network = read_settings(cls, path, NODE_SETTINGS, "network")
            else:
                network = cls.model_validate_json(read_user_text(path, "the network file"))
            here = path.resolve().parent
            network, sites = (
                resolve_paths(here, network),
                tuple(resolve_paths(here, site) for site in network.sites),
            )
            for values in (dict(network), *(dict(site) for site in sites)):
                require_safe_paths(path, values)
        except InvalidSettingsError as error:
            raise InvalidInputError(str(error)) from error
        except ValidationError as error:
            raise InvalidInputError(
                f"network file {path}: {describe_validation_error(error, 'the file')}"
            ) from error
        tracking = _resolve_tracking(here, network.tracking)
        return network.model_copy(update={"sites": sites, "tracking": tracking})


def _resolve_tracking(here: Path, tracking: str | None) -> str | None:
    """Resolve a relative TensorBoard folder against `here`."""
    kind, _, folder = (tracking or "").partition(":")
    return f"tensorboard:{here / folder}" if kind == "tensorboard" else tracking
