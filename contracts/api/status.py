"""What hospitals and networks say of themselves: the words that site, node and hub share.

Codes and figures only, and all of it bounded: each of the three may be hostile to the next.
"""

from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, StrictBool, TypeAdapter, model_validator

from contracts.api.base import Integer, Name, Whole
from contracts.digests import Digest

MAX_SITES = 100
MAX_SUMMARY_TASKS = 50
NEWS_FILE = "sites.json"
"""Among the results of an inner job: the ``SiteNews`` of those that answered."""
STATUS_FILE = "status.json"
"""The result of the inner tier's command ``status``: a ``NetworkStatus``."""

Ailment = Literal[
    "not_connected", "server_away", "stopped", "policy_refused", "model_missing", "failed", "certificate_ends"
]
"""``server_away``: the network's server does not answer its node, so that no site can be reached."""
SiteState = Literal["ready", "paused", "unavailable"]
DepartureKind = Literal["update", "figures", "scores", "refusal", "failure"]

Moment = Annotated[Integer, Field(ge=0, lt=1 << 36)]
"""Unix seconds that a calendar can show."""
Epsilon = Annotated[float, Field(strict=True, ge=0, le=1e7)]
Delta = Annotated[float, Field(strict=True, gt=0, lt=1, examples=[1e-6])]


class _Said(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False)


class Departures(_Said):
    """All of one kind that left a hospital for a task; ``with_noise`` counts those that had noise added."""

    kind: DepartureKind
    count: Annotated[Whole, Field(ge=1)]
    size_bytes: Whole
    last_unix_s: Moment
    with_noise: Whole


class Privacy(_Said):
    """Differential privacy of some updates together; the unit is all records of a hospital."""

    epsilon: Epsilon
    delta: Delta


class PrivacyBudget(Privacy):
    """What the updates of the last 365 days have spent, in all tasks, and what they may."""

    max_epsilon: Epsilon


class TaskEgress(_Said):
    """What left a hospital for a task spec; ``privacy`` is null unless there are updates, all with noise."""

    spec_digest: Digest
    departures: Annotated[tuple[Departures, ...], Field(max_length=5)]
    privacy: Privacy | None

    def count(self, *kinds: DepartureKind) -> int:
        """How many of these kinds left."""
        return sum(each.count for each in self.departures if each.kind in kinds)


class EgressSummary(_Said):
    """A hospital's egress log in short: its newest tasks, newest first, and its budget if it has one."""

    tasks: Annotated[tuple[TaskEgress, ...], Field(max_length=MAX_SUMMARY_TASKS)]
    budget: PrivacyBudget | None

    @model_validator(mode="after")
    def _tasks_are_named_once(self) -> Self:
        if len({task.spec_digest for task in self.tasks}) < len(self.tasks):
            raise ValueError("a task appears twice")
        return self


class SiteNews(_Said):
    """What a site's answers in an inner job tell of it. ``keeps_summary``: its last one still holds."""

    name: Name
    ailment: Ailment | None = None
    certificate_ends_unix_s: Moment | None = None
    summary: EgressSummary | None = None
    keeps_summary: StrictBool = True

    def after(self, earlier: "SiteNews | None") -> "SiteNews":
        """These news, with what they leave unsaid taken from earlier ones."""
        if earlier is None:
            return self
        kept = {"summary": earlier.summary, "keeps_summary": earlier.keeps_summary}
        ends = {"certificate_ends_unix_s": self.certificate_ends_unix_s or earlier.certificate_ends_unix_s}
        return self.model_copy(update=ends | (kept if self.keeps_summary else {}))


NEWS: TypeAdapter[tuple[SiteNews, ...]] = TypeAdapter(
    Annotated[tuple[SiteNews, ...], Field(max_length=MAX_SITES)], config=ConfigDict(defer_build=True)
)


class SiteStatus(_Said):
    """A hospital of a network. Without ``shares_summary`` the hub forgets the summary that it has of it."""

    name: Name
    ailment: Ailment | None = None
    certificate_ends_unix_s: Moment | None = None
    shares_summary: StrictBool = False


class NetworkStatus(_Said):
    """All sites of a network, and when the first certificate of its server, node and authority ends."""

    sites: Annotated[tuple[SiteStatus, ...], Field(max_length=MAX_SITES)]
    certificate_ends_unix_s: Moment | None = None

    @model_validator(mode="after")
    def _sites_are_named_once(self) -> Self:
        if len({site.name for site in self.sites}) < len(self.sites):
            raise ValueError("two sites have the same name")
        return self


def state_of(ailment: Ailment | None) -> SiteState:
    """Whether a site with that ailment can work."""
    if ailment is None or ailment == "certificate_ends":
        return "ready"
    return "paused" if ailment == "stopped" else "unavailable"
