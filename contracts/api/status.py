"""Status reports that travel from a site through its node to the hub.

They contain only codes and numbers, all with limits, because no party trusts the one before it.
"""

from collections.abc import Collection
from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, StrictBool, TypeAdapter, model_validator

from contracts.api.base import Name, NonNegativeInt, StrictInteger
from contracts.api.lifecycle import MAX_SITES, MAX_TASKS, NetworkTask, UnixSeconds
from contracts.digests import Digest
from contracts.versions import Version

MAX_SUMMARY_TASKS = 50
MAX_JOBS = 50
HEARTBEATS_FILE = "sites.json"
"""Output file of an inner job, with a `SiteHeartbeat` for each site that replied."""

SiteProblem = Literal[
    "not_connected",
    "server_unreachable",
    "paused",
    "policy_refused",
    "model_missing",
    "failed",
    "certificate_expiring",
]
"""`server_unreachable`: the node cannot reach its NVFlare server, and therefore none of its sites."""
EgressKind = Literal["update", "metrics", "scores", "refusal", "failure"]
ReportedUnit = Literal["record", "patient", "hospital"]
"""Units of privacy, from the weakest to the strongest."""

Epsilon = Annotated[float, Field(strict=True, ge=0, le=1e7)]
Delta = Annotated[float, Field(strict=True, gt=0, lt=1, examples=[1e-6])]


class _StatusModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False)


class EgressTotals(_StatusModel):
    """Totals of one kind of egress event for a task. `with_noise` counts events with added noise."""

    kind: EgressKind
    count: Annotated[NonNegativeInt, Field(ge=1)]
    size_bytes: NonNegativeInt
    last_unix_s: UnixSeconds
    with_noise: NonNegativeInt


class Privacy(_StatusModel):
    """An (epsilon, delta) differential privacy guarantee. Only older sites report the unit `hospital`."""

    epsilon: Epsilon
    delta: Delta
    unit: ReportedUnit = "hospital"


class PrivacyBudget(Privacy):
    """An upper bound on what all tasks at a hospital have spent of any patient's budget, and its limit."""

    max_epsilon: Epsilon


class TaskEgress(_StatusModel):
    """A hospital's data egress for one task. `privacy` is the budget spent, if the task has one."""

    spec_digest: Digest
    totals: Annotated[tuple[EgressTotals, ...], Field(max_length=5)]
    privacy: Privacy | None

    def count(self, *kinds: EgressKind) -> int:
        """Return how many events of the given kinds a hospital's data egress log holds for this task."""
        return sum(each.count for each in self.totals if each.kind in kinds)


class EgressSummary(_StatusModel):
    """Summary of a hospital's egress log: its latest tasks, newest first, and its privacy budget."""

    tasks: Annotated[tuple[TaskEgress, ...], Field(max_length=MAX_SUMMARY_TASKS)]
    budget: PrivacyBudget | None

    @model_validator(mode="after")
    def _tasks_are_named_once(self) -> Self:
        if len({task.spec_digest for task in self.tasks}) < len(self.tasks):
            raise ValueError("a task appears twice")
        return self


class SiteHeartbeat(_StatusModel):
    """A site's status, taken from its replies in an inner job.

    `keeps_summary` is true if the site's previous egress summary is still current.
    """

    name: Name
    problem: SiteProblem | None = None
    certificate_expires_unix_s: UnixSeconds | None = None
    summary: EgressSummary | None = None
    keeps_summary: StrictBool = True

    def merge(self, earlier: "SiteHeartbeat | None") -> "SiteHeartbeat":
        """Return this status report of a hospital site, completed from the site's previous one.

        The earlier certificate expiry is used if this one has none. The earlier `summary` of the data that
        left the site is used if `keeps_summary` is true. The earlier `problem` is never carried over.
        """
        if earlier is None:
            return self
        kept = {"summary": earlier.summary, "keeps_summary": earlier.keeps_summary}
        expiry = {
            "certificate_expires_unix_s": self.certificate_expires_unix_s
            or earlier.certificate_expires_unix_s
        }
        return self.model_copy(update=expiry | (kept if self.keeps_summary else {}))


HEARTBEATS: TypeAdapter[tuple[SiteHeartbeat, ...]] = TypeAdapter(
    Annotated[tuple[SiteHeartbeat, ...], Field(max_length=MAX_SITES)], config=ConfigDict(defer_build=True)
)


class SiteStatus(_StatusModel):
    """A hospital's status. If `shares_summary` is false, the hub deletes its stored egress summary."""

    name: Name
    problem: SiteProblem | None = None
    certificate_expires_unix_s: UnixSeconds | None = None
    shares_summary: StrictBool = False
    version: Version | None = None


class JobProgress(_StatusModel):
    """The progress of a network's job in one phase of a round. `percent` is null if the node cannot tell."""

    task: NonNegativeInt
    round: NonNegativeInt
    phase: Literal["training", "committing", "attesting"]
    state: Literal["starting", "running"]
    percent: Annotated[StrictInteger, Field(ge=0, le=100)] | None = None


class NetworkStatus(_StatusModel):
    """All sites, tasks and running jobs, and the earliest expiry of the server, node and CA certificates.

    `unnamed_sites` counts the further hospitals, which do not share their status.
    """

    sites: Annotated[tuple[SiteStatus, ...], Field(max_length=MAX_SITES)]
    certificate_expires_unix_s: UnixSeconds | None = None
    jobs: Annotated[tuple[JobProgress, ...], Field(max_length=MAX_JOBS)] = ()
    tasks: Annotated[tuple[NetworkTask, ...], Field(max_length=MAX_TASKS)] = ()
    version: Version | None = None
    unnamed_sites: Annotated[StrictInteger, Field(ge=0, le=MAX_SITES)] = 0

    def restrict_to(self, named: Collection[str]) -> Self:
        """Return a copy that only counts the hospitals other than these."""
        sites = tuple(each for each in self.sites if each.name in named)
        tasks = tuple(each.restrict_to(named) for each in self.tasks)
        return self.model_copy(
            update={"sites": sites, "tasks": tasks, "unnamed_sites": len(self.sites) - len(sites)}
        )

    @model_validator(mode="after")
    def _sites_and_tasks_are_named_once(self) -> Self:
        if len({site.name for site in self.sites}) < len(self.sites):
            raise ValueError("two sites have the same name")
        if len({(each.spec_digest, each.task or 0) for each in self.tasks}) < len(self.tasks):
            raise ValueError("a task appears twice")
        return self
