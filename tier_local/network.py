"""The network's own file: its name, its hospitals and where their data lie; the hub never sees it."""

from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, StringConstraints, ValidationError, model_validator

from collegium.system.settings_file import (
    InvalidSettingsError,
    read_settings,
    require_safe_paths,
    resolve_paths,
)
from contracts.digests import Digest
from contracts.sanitize import describe_validation_error
from tier_local.errors import InvalidInputError
from tier_local.files import read_user_text

SITE_NAME_PATTERN = r"^[a-z][a-z0-9\-]{0,39}$"
SiteName = Annotated[str, StringConstraints(pattern=SITE_NAME_PATTERN)]
"""A hospital's name in the federation; it becomes a folder and a part of a command line."""

RESERVED_SITE_NAMES = frozenset({"server"})


class Site(BaseModel):
    """One hospital: its name, and the folder that holds ``train.jsonl`` and ``heldout.jsonl``.

    Folders and files are said here for sites on this machine only; in a deployed federation each hospital
    knows its own, and the network at most the digest of its policy.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: SiteName
    data_folder: Path | None = None
    policy_file: Path | None = None
    """The hospital's own policy; without one everything may happen here."""
    state_folder: Path | None = None
    """Where the hospital's egress log is kept."""
    policy_digest: Digest | None = None
    """What the network approves in the hospital's name; the policy file must have this digest."""

    @model_validator(mode="after")
    def _a_policy_has_a_log(self) -> Self:
        if (self.policy_file is None) != (self.state_folder is None):
            raise ValueError("policy_file and state_folder are given together, or neither")
        return self


class Network(BaseModel):
    """A network of hospitals, and how its inner rounds run: the table ``network`` of ``node.toml``."""

    model_config = ConfigDict(frozen=True, extra="forbid", use_attribute_docstrings=True)

    name: Annotated[str, Field(min_length=1, max_length=100)]
    """The network's name."""
    sites: Annotated[tuple[Site, ...], Field(min_length=1, max_length=100)]
    """The hospitals. Each has a ``name``, and may have a ``policy_digest``: the one policy that the network
    approves in its name."""
    environment: Literal["simulator", "poc", "production"] = "simulator"
    """Where inner rounds run. ``production``: at the hospitals. For trials on this machine, ``simulator`` or
    ``poc``; each site then needs a ``data_folder``."""
    admin_kit: Annotated[Path | None, Field(examples=["federation/admin"])] = None
    """The folder with the key and certificate by which the node gives jobs to the network's server."""
    min_sites: Annotated[int | None, Field(ge=1, examples=[2])] = None
    """So many hospitals must answer in a round; all of them, when it is not said."""
    reply_timeout_seconds: Annotated[float | None, Field(gt=0, examples=[3600])] = None
    """A hospital whose answer is not there so long after the round was asked for is left out. It is needed
    with ``min_sites``."""
    tracking: Annotated[
        str | None,
        Field(pattern=r"^(mlflow:https?://[^/]|tensorboard:.)", examples=["tensorboard:state/curves"]),
    ] = None
    """Where the network's own figures go: ``mlflow:http://HOST:PORT`` or ``tensorboard:FOLDER``."""
    model_cache: Annotated[Path | None, Field(examples=["models"])] = None
    """For trials on this machine: the folder of base models."""
    threads_per_site: Annotated[int, Field(ge=1, le=256)] = 1
    """For trials on this machine: the threads that each site computes with."""

    @model_validator(mode="after")
    def _site_names_are_unique_and_free(self) -> Self:
        names = [site.name for site in self.sites]
        if len(set(names)) != len(names):
            raise ValueError("each site has its own name")
        if taken := RESERVED_SITE_NAMES.intersection(names):
            raise ValueError(f"a site cannot be named {min(taken)!r}")
        return self

    @model_validator(mode="after")
    def _sites_can_answer(self) -> Self:
        if self.required_sites > len(self.sites):
            raise ValueError("min_sites: there are fewer sites")
        if self.required_sites < len(self.sites) and self.reply_timeout_seconds is None:
            raise ValueError("reply_timeout_seconds: say how long to wait for the sites that need not answer")
        return self

    @model_validator(mode="after")
    def _environment_has_what_it_needs(self) -> Self:
        if self.environment == "production":
            if self.admin_kit is None:
                raise ValueError("admin_kit: the deployed federation needs the startup kit of an admin")
        elif self.model_cache is None:
            raise ValueError(f"model_cache: the {self.environment} needs the folder of base models")
        elif without := [site.name for site in self.sites if site.data_folder is None]:
            raise ValueError(f"sites: the {self.environment} needs the data_folder of {without[0]!r}")
        return self

    @property
    def required_sites(self) -> int:
        """How many answers an inner round needs."""
        return len(self.sites) if self.min_sites is None else self.min_sites

    @property
    def approved_policy_digests(self) -> dict[SiteName, Digest]:
        """What the network approves in its hospitals' names, of those for which it says a policy."""
        return {site.name: site.policy_digest for site in self.sites if site.policy_digest is not None}

    @classmethod
    def read(cls, path: Path) -> Self:
        """The network in a node's settings (TOML), or in a file of its own (JSON) for a trial without a node.

        Relative folders in it start at the file's own folder.

        Raises:
            InvalidInputError: the file is missing or not the schema; the message names the field.
        """
        try:
            if path.suffix == ".toml":
                network = read_settings(cls, path, "network")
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
    """A relative folder of TensorBoard's starts at ``here`` too."""
    kind, _, folder = (tracking or "").partition(":")
    return f"tensorboard:{here / folder}" if kind == "tensorboard" else tracking
