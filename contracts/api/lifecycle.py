"""A task's life cycle, as a hospital's API, its node's API and the hub all show it.

A hospital reports its `Participation` to its node, which reports a `NetworkTask` to the hub. The rounds and
the task's end are facts of the chain, which every party adds with `derive_state`. Reports hold only codes,
names and times, and permit nothing. They only decide whether others wait for their sender.
"""

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from contracts.api.base import Name, NonNegativeInt, StrictInteger
from contracts.digests import Digest
from contracts.protocol.terms import MAX_ROUNDS, format_unix_time

MAX_SITES = 100
MAX_TASKS = 32
"""The tasks that a node offers and reports at once."""
MAX_WAITS = 200

UnixSeconds = Annotated[StrictInteger, Field(ge=0, lt=1 << 36)]
"""A Unix time small enough to be formatted as a date."""

Decision = Literal["offered", "approved", "refused", "ready"]
"""The states that a hospital reports. `ready` is `approved` with nothing left to do."""
TaskState = Literal[Decision, "in_round", "finished"]
Party = Literal["hospital", "network", "hub", "chain", "council"]
WaitCause = Literal[
    "decision",
    "approval_expired",
    "plugin_not_approved",
    "no_records",
    "model_missing",
    "statistics_only",
    "outside_hours",
    "policy_refused",
    "failed",
    "paused",
    "server_unreachable",
    "too_few_hospitals",
    "too_few_networks",
    "refused",
    "hospitals_not_ready",
    "hospitals_refused",
    "notice_period",
    "no_collateral",
    "no_gas",
    "no_coordinator",
    "overdue",
    "scheduled",
    "not_connected",
    "undelivered",
    "working",
]
EXPECTED_CAUSES: tuple[WaitCause, ...] = ("working", "scheduled")
"""The causes that are no obstacle, however long they last."""

_CAUSES: dict[WaitCause, str] = {
    "decision": "has not decided yet",
    "approval_expired": "must renew its approval",
    "plugin_not_approved": "has not approved the task's plugin",
    "no_records": "has not registered records for the task",
    "model_missing": "has not fetched the base model",
    "statistics_only": "has approved only counts and validation",
    "outside_hours": "permits no work at this time",
    "policy_refused": "has a policy that forbids the work",
    "failed": "failed in its last attempt",
    "paused": "has paused the work",
    "server_unreachable": "cannot reach its own server",
    "too_few_hospitals": "has too few hospitals that are ready",
    "too_few_networks": "has too few networks that take part",
    "refused": "has refused",
    "hospitals_not_ready": "has approved, and waits for its hospitals",
    "hospitals_refused": "cannot take part, because hospitals that it needs have refused",
    "notice_period": "was admitted too recently to take part",
    "no_collateral": "has not deposited enough collateral",
    "no_gas": "cannot pay for a round's transactions",
    "no_coordinator": "cannot start a round coordinator",
    "overdue": "is late with its next step",
    "scheduled": "has scheduled a later start",
    "not_connected": "cannot be reached",
    "undelivered": "has not received the final model",
    "working": "is working",
}


class LifecycleModel(BaseModel):
    """An immutable report without unknown fields."""

    model_config = ConfigDict(frozen=True, extra="forbid")


class Wait(LifecycleModel):
    """For whom a task waits, why and since when. `name` is that of a hospital or a network."""

    party: Party
    name: Name | None = None
    cause: WaitCause
    since_unix_s: UnixSeconds

    def describe(self) -> str:
        """Return the party and the cause in English, such as "hospital va has not decided yet"."""
        who = f"{self.party} {self.name}" if self.name else f"the {self.party}"
        return f"{who} {_CAUSES[self.cause]}"

    def is_stuck(self, now_unix_s: float, after_s: float) -> bool:
        """Return whether this is an obstacle that has lasted for at least `after_s`."""
        return self.cause not in EXPECTED_CAUSES and now_unix_s >= self.since_unix_s + after_s


class Participation(LifecycleModel):
    """A hospital's part in a task since `since_unix_s`. `obstacle` is why it cannot work on the task now."""

    decision: Decision
    obstacle: WaitCause | None = None
    since_unix_s: UnixSeconds


class NetworkTask(LifecycleModel):
    """A network's part in a task, and that of each of its hospitals, by name.

    `task` is null while the spec is a template, for which the hospitals are only asked for counts. The
    network's `decision` is `approved` once its operator has approved, and `ready` once the node has signed.
    `waits` are those within the network.
    """

    spec_digest: Digest
    task: NonNegativeInt | None
    decision: Decision
    hospitals: Annotated[dict[Name, Participation], Field(max_length=MAX_SITES)]
    waits: Annotated[tuple[Wait, ...], Field(max_length=MAX_WAITS)] = ()


class Offer(LifecycleModel):
    """A task as a node presents it to its hospitals.

    `task` is null while the spec is a template, for which they are only asked for counts. `rounds` are those
    of the terms. `round` is the latest one, or 0 until the node has signed. A task that the network has
    refused `is_over` too.
    """

    spec_digest: Digest
    plugin_digest: Digest | None = None
    task: NonNegativeInt | None
    rounds: Annotated[StrictInteger, Field(ge=1, le=MAX_ROUNDS)] = 1
    round: NonNegativeInt = 0
    is_over: bool = False
    waits: Annotated[tuple[Wait, ...], Field(max_length=MAX_WAITS)] = ()

    @property
    def files(self) -> list[str]:
        """The digests of the files that a hospital needs for its decision."""
        return [] if self.is_over else list(filter(None, (self.spec_digest, self.plugin_digest)))


Offers = Annotated[tuple[Offer, ...], Field(max_length=MAX_TASKS)]
Participations = Annotated[dict[Digest, Participation], Field(max_length=MAX_TASKS)]
"""A hospital's part in each offered task, by the digest of its spec."""


class OfferList(LifecycleModel):
    """The response of a network's server to a hospital's report.

    Attributes:
        offers: Null until the node has sent any.
        failures: The hospital's part in the tasks whose latest job it failed, although it reported `ready`.
        node_silent_since_unix_s: Set if the server no longer hears from its node.
    """

    offers: Offers | None
    failures: Participations = {}
    node_silent_since_unix_s: UnixSeconds | None = None


class HospitalReports(LifecycleModel):
    """The response of a network's server to the node's offers.

    Attributes:
        sites: The latest reports of the hospitals that have sent one since the server started.
        connected: The hospitals that are reporting now.
        missing_files: The offers' files that the node must still send.
    """

    sites: Annotated[dict[Name, Participations], Field(max_length=MAX_SITES)] = {}
    connected: Annotated[tuple[Name, ...], Field(max_length=MAX_SITES)] = ()
    missing_files: Annotated[tuple[Digest, ...], Field(max_length=2 * MAX_TASKS)] = ()


class NetworkReports(LifecycleModel):
    """The state of a network's inner tier. `reports` is null if its server cannot be reached.

    `sites` lists all hospitals, of which a round needs `min_sites` of the `training_sites`.
    """

    sites: Annotated[tuple[Name, ...], Field(max_length=MAX_SITES)]
    training_sites: Annotated[tuple[Name, ...], Field(max_length=MAX_SITES)]
    min_sites: NonNegativeInt
    reports: HospitalReports | None


def derive_state(decision: Decision, *, is_in_round: bool, is_over: bool) -> TaskState:
    """Return a task's state at a hospital.

    Args:
        decision: What the hospital reported.
        is_in_round: Whether its network has signed, and the task has had its first round.
        is_over: Whether the task has ended. A refusal stays visible.
    """
    if decision == "refused":
        return decision
    if is_over:
        return "finished"
    return "in_round" if decision == "ready" and is_in_round else decision


def format_state(state: TaskState, round_number: int | None, obstacle: WaitCause | None = None) -> str:
    """Return a state for a terminal, such as "in round 3" or "approved, has paused the work"."""
    text = f"in round {round_number}" if state == "in_round" else state
    return text if obstacle is None or obstacle == "decision" else f"{text}, {_CAUSES[obstacle]}"


def format_wait(wait: Wait) -> str:
    """Return a wait for a terminal."""
    return f"waiting since {format_unix_time(wait.since_unix_s)}: {wait.describe()}"
