"""What hospitals and networks say of themselves: the words that site, node and hub share.

Codes and figures only, and all of it bounded: each of the three may be hostile to the next.
"""

from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, StrictBool, TypeAdapter, model_validator

from contracts.api.base import Name, NonNegativeInt, StrictInteger
from contracts.digests import Digest

MAX_SITES = 100
MAX_SUMMARY_TASKS = 50
HEARTBEATS_FILE = "sites.json"
"""Among the results of an inner job: the ``SiteHeartbeat`` of those that answered."""
STATUS_FILE = "status.json"
"""The result of the inner tier's command ``status``: a ``NetworkStatus``."""

SiteProblem = Literal[
    "not_connected",
    "server_unreachable",
    "stopped",
    "policy_refused",
    "model_missing",
    "failed",
    "certificate_expiring",
]
"""``server_unreachable``: the network's server does not answer its node, so that no site can be reached."""
SiteState = Literal["ready", "paused", "unavailable"]
EgressKind = Literal["update", "metrics", "scores", "refusal", "failure"]

UnixSeconds = Annotated[StrictInteger, Field(ge=0, lt=1 << 36)]
"""Unix seconds that a calendar can show."""
Epsilon = Annotated[float, Field(strict=True, ge=0, le=1e7)]
Delta = Annotated[float, Field(strict=True, gt=0, lt=1, examples=[1e-6])]


class _StatusModel(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False)


class EgressTotals(_StatusModel):
    """All of one kind that left a hospital for a task; ``with_noise`` counts those that had noise added."""

    kind: EgressKind
    count: Annotated[NonNegativeInt, Field(ge=1)]
    size_bytes: NonNegativeInt
    last_unix_s: UnixSeconds
    with_noise: NonNegativeInt


class Privacy(_StatusModel):
    """Differential privacy of some updates together; the unit is all records of a hospital."""

    epsilon: Epsilon
    delta: Delta


class PrivacyBudget(Privacy):
    """What the updates of the last 365 days have spent, in all tasks, and what they may."""

    max_epsilon: Epsilon


class TaskEgress(_StatusModel):
    """What left a hospital for a task spec; ``privacy`` is null unless there are updates, all with noise."""

    spec_digest: Digest
    totals: Annotated[tuple[EgressTotals, ...], Field(max_length=5)]
    privacy: Privacy | None

    def count(self, *kinds: EgressKind) -> int:
        """How many of these kinds left."""
        return sum(each.count for each in self.totals if each.kind in kinds)


class EgressSummary(_StatusModel):
    """A hospital's egress log in short: its newest tasks, newest first, and its budget if it has one."""

    tasks: Annotated[tuple[TaskEgress, ...], Field(max_length=MAX_SUMMARY_TASKS)]
    budget: PrivacyBudget | None

    @model_validator(mode="after")
    def _tasks_are_named_once(self) -> Self:
        if len({task.spec_digest for task in self.tasks}) < len(self.tasks):
            raise ValueError("a task appears twice")
        return self


class SiteHeartbeat(_StatusModel):
    """What a site's answers in an inner job tell of it. ``keeps_summary``: its last one still holds."""

    name: Name
    problem: SiteProblem | None = None
    certificate_expires_unix_s: UnixSeconds | None = None
    summary: EgressSummary | None = None
    keeps_summary: StrictBool = True

    def merge(self, earlier: "SiteHeartbeat | None") -> "SiteHeartbeat":
        """These news, with what they leave unsaid taken from earlier ones."""
        if earlier is None:
            return self
        kept = {"summary": earlier.summary, "keeps_summary": earlier.keeps_summary}
        ends = {
            "certificate_expires_unix_s": self.certificate_expires_unix_s
            or earlier.certificate_expires_unix_s
        }
        return self.model_copy(update=ends | (kept if self.keeps_summary else {}))


HEARTBEATS: TypeAdapter[tuple[SiteHeartbeat, ...]] = TypeAdapter(
    Annotated[tuple[SiteHeartbeat, ...], Field(max_length=MAX_SITES)], config=ConfigDict(defer_build=True)
)


class SiteStatus(_StatusModel):
    """A hospital of a network. Without ``shares_summary`` the hub forgets the summary that it has of it."""

    name: Name
    problem: SiteProblem | None = None
    certificate_expires_unix_s: UnixSeconds | None = None
    shares_summary: StrictBool = False


class NetworkStatus(_StatusModel):
    """All sites of a network, and when the first certificate of its server, node and authority ends."""

    sites: Annotated[tuple[SiteStatus, ...], Field(max_length=MAX_SITES)]
    certificate_expires_unix_s: UnixSeconds | None = None

    @model_validator(mode="after")
    def _sites_are_named_once(self) -> Self:
        if len({site.name for site in self.sites}) < len(self.sites):
            raise ValueError("two sites have the same name")
        return self


def derive_site_state(problem: SiteProblem | None) -> SiteState:
    """Whether a site with that problem can work."""
    if problem is None or problem == "certificate_expiring":
        return "ready"
    return "paused" if problem == "stopped" else "unavailable"
