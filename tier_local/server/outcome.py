"""What the network's server reports to the node about a job."""

from typing import Self

from pydantic import BaseModel

from collegium.common.cli.exit_codes import ExitCode
from contracts.api.rounds import VoterMetric
from contracts.api.statistics import DatasetStatistics
from contracts.api.status import SiteHeartbeat, SiteProblem
from contracts.errors import ProtocolError
from contracts.job import JobKind
from contracts.task.label_correction import LabelMix
from contracts.validation.statistics import NetworkValidation
from tier_local.common.devices import DeviceType
from tier_local.common.errors import (
    InnerRoundError,
    JobFailedError,
    SiteRefusalError,
)
from tier_local.common.network import SiteName
from tier_local.common.report import ExclusionReason
from tier_local.common.rules import Rule
from tier_local.messages import Failure, Reply

RESULT_FILE = "adapter.safetensors"


class DryRunFailure(BaseModel, frozen=True, extra="forbid"):
    """Why a site could not train or vote in a dry run. `rule` is set if its policy refused."""

    site: SiteName
    kind: JobKind
    message: str
    rule: Rule | None = None


class Outcome(BaseModel, frozen=True, extra="forbid"):
    """The result of a job: the network's aggregate metrics, or the reason for failure."""

    failure: str | None = None
    exit_code: ExitCode = ExitCode.OK
    refused_by: SiteName | None = None
    """The site whose policy refused the job."""
    rule: str | None = None
    """The policy rule by which that site refused."""
    records: int = 0
    records_too_long: int = 0
    trained_tokens: int = 0
    devices: dict[DeviceType, int] = {}
    strata: int = 0
    losses_nats: dict[str, float | None] = {}
    """Per adapter in an evaluate job; ``first`` and ``last`` in a train job."""
    voter_metric: VoterMetric | None = None
    label_mix: LabelMix | None = None
    sites: tuple[SiteName, ...] = ()
    """The sites whose replies were aggregated."""
    sites_left_out: dict[SiteName, ExclusionReason] = {}
    statistics: DatasetStatistics | None = None
    """The sum over the sites; set only in a statistics job."""
    validation: NetworkValidation | None = None
    """Set only in a validation job."""
    dry_run_failures: tuple[DryRunFailure, ...] = ()
    """Set only in a dry run."""
    heartbeats: tuple[SiteHeartbeat, ...] = ()
    """The status of every site that replied, even if the job failed."""

    @classmethod
    def from_error(cls, error: InnerRoundError | ProtocolError | OSError) -> Self:
        """Build the outcome of a job that failed with `error`; for a refusal, with the site and the rule."""
        if isinstance(error, OSError):
            error = JobFailedError(f"the network's server: {error.strerror or type(error).__name__}")
        code = error.exit_code if isinstance(error, InnerRoundError) else JobFailedError.exit_code
        if isinstance(error, SiteRefusalError):
            return cls(failure=str(error), exit_code=code, refused_by=error.site, rule=error.rule.value)
        return cls(failure=str(error), exit_code=code)


class Heartbeats:
    """The status of each site that has replied in a job."""

    def __init__(self) -> None:
        self._latest: dict[str, SiteHeartbeat] = {}

    def record(self, heartbeat: SiteHeartbeat, reply: Reply) -> None:
        """Merge the status that came with a reply. Its `problem` follows from the replies alone."""
        earlier = self._latest.get(heartbeat.name)
        # In a dry run, accepting the vote must not clear an earlier refusal to train.
        problem = _classify(reply) if isinstance(reply, Failure) else earlier and earlier.problem
        self._latest[heartbeat.name] = heartbeat.merge(earlier).model_copy(update={"problem": problem})

    def attach(self, outcome: Outcome) -> Outcome:
        """Return the outcome with the sites' status."""
        return outcome.model_copy(update={"heartbeats": tuple(self._latest.values())})


def _classify(failure: Failure) -> SiteProblem:
    if failure.rule is not None:
        return "paused" if failure.rule is Rule.PAUSED else "policy_refused"
    return "model_missing" if failure.is_model_missing else "failed"
