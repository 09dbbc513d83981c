"""What the network's server and its hospitals say to each other in an inner job.

The server reads what it is to do in the job's ``JobFile`` and gives every hospital an ``Assignment``; what
a hospital works with lies in its own ``SiteFile``, which no job brings, and what it answers is a ``Reply``.
Over the wire go words and figures only; adapters are files that the other side fetches (``transfers``).
Imports neither torch nor NVFlare.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import numpy as np
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from contracts.aggregation.spec import MAX_CONTRIBUTIONS
from contracts.api.status import SiteHeartbeat, SiteProblem
from contracts.digests import Digest
from contracts.protocol.terms import MAX_ROUNDS
from contracts.sanitize import describe_validation_error
from tier_local.errors import (
    ExitCode,
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    ModelNotFoundError,
    PolicyRefusalError,
)
from tier_local.network import SiteName
from tier_local.report import ExclusionReason
from tier_local.rules import Rule
from tier_local.training.scoring import StratumSums

JobKind = Literal["train", "evaluate"]
JOB_KIND_LABELS: Mapping[JobKind, str] = {"train": "training", "evaluate": "voting"}
PARENT = "parent"
"""The parent's name among the adapters of an evaluate job."""

_FAILURE = "failure"
_ASSIGNMENT = "assignment"
_REPLY = "reply"
_HEARTBEAT = "news"

Meta = dict[str, Any]
Count = Annotated[int, Field(ge=0, le=2**53)]


class _StrictModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")


class _JsonFile(_StrictModel):
    @classmethod
    def read(cls, path: Path) -> Self:
        """The description in the file at ``path``."""
        return cls.model_validate_json(path.read_bytes())

    def write(self, path: Path) -> None:
        """Write the description to ``path``."""
        path.write_text(self.model_dump_json(indent=2))


class JobFile(_JsonFile):
    """What the server of an inner job needs to know; files are named as they lie beside this one."""

    kind: JobKind
    spec_file: str
    parent_digest: Digest
    round_number: Annotated[int, Field(ge=1)]
    sites: tuple[SiteName, ...]
    min_sites: int
    """The job succeeds when so many sites answer."""
    reply_deadline_unix_s: float | None
    """Sites that have not answered by then are left out; None: the server waits for all of them."""
    adapters: dict[str, tuple[str, ...]]
    """``parent`` and, in an evaluate job, the candidates: name → the pieces of the canonical file."""
    approved_policy_digests: dict[SiteName, Digest] = {}
    """The policies that the network approved the task with, of the sites for which it says one."""
    is_dry_run: bool = False
    """Whether the sites only say what would keep them from training and from voting."""


class FileReference(_StrictModel):
    """Where a file can be fetched: in which process of the job, and under which reference there."""

    owner_cell: str
    reference: str


class Assignment(_StrictModel):
    """What the server asks of every hospital."""

    kind: JobKind
    spec: str
    """The task spec's canonical JSON."""
    parent_digest: Digest
    round_number: Annotated[int, Field(ge=1, le=MAX_ROUNDS)]
    """The round of the task, by which its learning rate goes."""
    adapters: Annotated[dict[str, FileReference], Field(max_length=MAX_CONTRIBUTIONS + 1)]
    """By the names that they have in the ``JobFile``: canonical files of the task's manifest."""
    approved_policy_digests: dict[SiteName, Digest] = {}
    """As in the ``JobFile``; every hospital compares its own with the policy that it has."""
    is_precheck: bool = False
    """Whether the hospital is to say no more than whether it would do this; it then has no adapters yet."""
    is_dry_run: bool = False
    """Whether it is to check its base model and tokenizer too, before it says so."""


class LossSums(_StrictModel):
    """``StratumSums`` as they travel: a number for each stratum, in the order of the task's labels."""

    loss_sums_nats: tuple[float, ...]
    records: tuple[Count, ...]
    pooled_loss_sum_nats: float = 0.0
    pooled_records: Count = 0
    """Records that are in none of the strata's sums, because those would describe too few patients."""

    @classmethod
    def from_stratum_sums(cls, sums: StratumSums) -> Self:
        """The same numbers."""
        return cls(
            loss_sums_nats=tuple(sums.loss_sums.tolist()),
            records=tuple(sums.record_counts.tolist()),
            pooled_loss_sum_nats=sums.pooled_loss_sum,
            pooled_records=sums.pooled_records,
        )

    def to_stratum_sums(self, strata: int) -> StratumSums:
        """The same numbers.

        Raises:
            JobFailedError: they are of another number of strata.
        """
        if {len(self.loss_sums_nats), len(self.records)} != {strata}:
            raise JobFailedError(f"a hospital's answer does not have sums of {strata} strata")
        return StratumSums(
            loss_sums=np.array(self.loss_sums_nats, dtype=np.float64),
            record_counts=np.array(self.records, dtype=np.int64),
            pooled_loss_sum=self.pooled_loss_sum_nats,
            pooled_records=self.pooled_records,
        )


class Reply(_StrictModel):
    """What a hospital answers that could do its part; figures withheld are 0 records and no losses."""

    adapter: FileReference | None = None
    """In a train job."""
    records: Count = 0
    records_too_long: Count = 0
    trained_tokens: Count = 0
    on_gpu: bool = False
    first_loss_nats: float | None = None
    last_loss_nats: float | None = None
    sums: dict[str, LossSums] = {}
    """Per adapter, in an evaluate job."""


class SiteFile(_JsonFile):
    """What one hospital works with; no other hospital and no job has a say in it."""

    site: SiteName
    data_folder: Path
    model_cache: Path
    threads: int
    progress_file: Path
    process_file: Path
    """Here the hospital's process writes its id, so that its death is noticed."""
    recipient: str = "the network's server"
    """To whom the answer goes, for the hospital's egress log."""
    is_simulated: bool = False
    """Whether the whole network is this machine; any other site refuses everything while it has no policy."""
    policy_file: Path | None = None
    """The hospital's own policy."""
    state_folder: Path | None = None
    """Where the hospital keeps its egress log; there is one wherever there is a policy."""
    certificate_expires_unix_s: int | None = None
    """Of a site with a kit. The server sees that certificate at every connection."""

    @classmethod
    def load(cls, folder: Path, site: str) -> Self:
        """The site's file in ``folder``.

        Raises:
            InvalidInputError: it is missing or not a site file.
        """
        path = folder / f"{site}.json"
        try:
            return cls.read(path)
        except OSError as error:
            raise InvalidInputError(f"cannot read the site file {path}: {error.strerror}") from error
        except ValidationError as error:
            raise InvalidInputError(
                f"site file {path}: {describe_validation_error(error, 'the file')}"
            ) from error


SITE_FILES_VARIABLE = "COLLEGIUM_SITE_FILES"
"""Environment variable of a hospital's processes: the folder in which ``NAME.json`` is its ``SiteFile``."""

JOB_FILE = "job.json"
OUTCOME_FILE = "outcome.json"
RESULT_FILE = "adapter.safetensors"


class DryRunFailure(_StrictModel):
    """Why a hospital would not do a kind of work; ``rule`` is its policy's, where that refuses."""

    site: SiteName
    kind: JobKind
    message: str
    rule: Rule | None = None


class Outcome(_JsonFile):
    """What the server leaves behind: the network's figures, or why there are none."""

    failure: str | None = None
    exit_code: ExitCode = ExitCode.DONE
    refused_by: SiteName | None = None
    """The hospital whose policy refuses."""
    rule: str | None = None
    """The rule by which it does."""
    records: int = 0
    records_too_long: int = 0
    trained_tokens: int = 0
    sites_on_gpu: int = 0
    strata: int = 0
    losses_nats: dict[str, float | None] = {}
    """Per adapter in an evaluate job; ``first`` and ``last`` in a train job."""
    sites: tuple[SiteName, ...] = ()
    """Those whose answers are in it."""
    sites_left_out: dict[SiteName, ExclusionReason] = {}
    dry_run_failures: tuple[DryRunFailure, ...] = ()
    """In a rehearsal."""
    heartbeats: tuple[SiteHeartbeat, ...] = ()
    """Of those that said anything, also where the job failed."""


def load_site_file(site: str) -> SiteFile:
    """The file of the hospital that this process works for.

    Raises:
        InvalidInputError: whoever started this process did not say where it lies, or it is not a site file.
    """
    folder = os.environ.get(SITE_FILES_VARIABLE)
    if folder is None:
        raise InvalidInputError(f"the site was started without {SITE_FILES_VARIABLE}")
    return SiteFile.load(Path(folder), site)


def encode_assignment(assignment: Assignment) -> Meta:
    """The assignment as a message's metadata."""
    return {_ASSIGNMENT: assignment.model_dump(mode="json")}


def decode_assignment(meta: Mapping[str, Any]) -> Assignment:
    """The assignment in a message's metadata.

    Raises:
        InvalidInputError: there is none, or it is not one.
    """
    try:
        return Assignment.model_validate(meta.get(_ASSIGNMENT))
    except ValidationError as error:
        raise InvalidInputError("the server's task is not an assignment of this version") from error


def encode_reply(reply: Reply) -> Meta:
    """The reply as a message's metadata."""
    return {_REPLY: reply.model_dump(mode="json")}


def decode_reply(meta: Mapping[str, Any]) -> Reply:
    """The reply in a message's metadata.

    Raises:
        JobFailedError: there is none, or it is not one.
    """
    try:
        return Reply.model_validate(meta.get(_REPLY))
    except ValidationError as error:
        raise JobFailedError("the answer is not a reply of this version") from error


def encode_failure(error: InnerRoundError) -> Meta:
    """The error as a message's metadata."""
    failure: Meta = {"exit_code": int(error.exit_code), "message": str(error)}
    if isinstance(error, PolicyRefusalError):
        failure["rule"] = error.rule.value
    elif isinstance(error, ModelNotFoundError):
        failure["is_model_missing"] = True
    return {_FAILURE: failure}


def is_failure(meta: Mapping[str, Any]) -> bool:
    """Whether a message's metadata says that a hospital could not do its part, in whatever words."""
    return meta.get(_FAILURE) is not None


def decode_failure(meta: Mapping[str, Any]) -> tuple[ExitCode, str] | None:
    """The error in a message's metadata, if there is one.

    Raises:
        JobFailedError: it is not one of this version.
    """
    failure = meta.get(_FAILURE)
    try:
        return None if failure is None else (ExitCode(failure["exit_code"]), str(failure["message"]))
    except (TypeError, KeyError, ValueError) as error:
        raise JobFailedError("the failure is none of this version") from error


def decode_refusal_rule(meta: Mapping[str, Any]) -> Rule | None:
    """The rule in a message's metadata by which a hospital's policy refuses, if one does.

    Raises:
        JobFailedError: this version knows no such rule.
    """
    name = meta.get(_FAILURE, {}).get("rule")
    try:
        return None if name is None else Rule(name)
    except ValueError as error:
        raise JobFailedError("the rule of a refusal is none of this version") from error


def encode_heartbeat(heartbeat: SiteHeartbeat) -> Meta:
    """What a site says of itself, to go with the metadata of an answer."""
    return {_HEARTBEAT: heartbeat.model_dump_json(exclude_defaults=True)}


def decode_heartbeat(site: str, meta: Mapping[str, Any]) -> SiteHeartbeat:
    """What an answer tells of its site. News that make no sense are not heard: no job fails of them."""
    try:
        reported = SiteHeartbeat.model_validate_json(meta[_HEARTBEAT])
    except (KeyError, ValidationError):
        reported = SiteHeartbeat(name=site)
    return reported.model_copy(update={"name": site, "problem": _decode_site_issue(meta)})


def _decode_site_issue(meta: Mapping[str, Any]) -> SiteProblem | None:
    match meta.get(_FAILURE):
        case None:
            return None
        case {"rule": rule}:
            return "stopped" if rule == Rule.KILL_SWITCH.value else "policy_refused"
        case {"is_model_missing": True}:
            return "model_missing"
        case _:
            return "failed"
