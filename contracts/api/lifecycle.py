"""A task's life cycle: the `TaskStatus` that every party shows, and the reports from which it follows.

A hospital reports its `Participation` to its node, which reports a `NetworkTask` to the hub. The rounds and
the task's end are facts of the chain, which every party adds with `derive_state`. Reports hold only codes,
names and times, and permit nothing. They only decide whether others wait for their sender.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import Annotated, Literal, Self, get_args

from pydantic import BaseModel, ConfigDict, Field, PositiveInt

from contracts.api.base import AddressText, Name, NonNegativeInt, ResponseModel, StrictInteger
from contracts.digests import Digest
from contracts.names import DisplayName
from contracts.protocol.terms import MAX_ROUNDS, Terms, format_unix_time

MAX_SITES = 100
MAX_TASKS = 32
"""The tasks that a node offers and reports at once."""
MAX_WAITS = 200
MAX_NAMED = 50
"""The networks that an offer names."""

UnixSeconds = Annotated[StrictInteger, Field(ge=0, lt=1 << 36)]
"""A Unix time small enough to be formatted as a date."""

Decision = Literal["offered", "approved", "refused", "ready"]
"""The states that a hospital reports. `ready` is `approved` with nothing left to do."""
LifecycleState = Literal[Decision, "in_round", "finished"]
Party = Literal["hospital", "network", "hub", "chain", "council"]
WorkingPhase = Literal["training", "opening", "committing", "revealing", "attesting"]
PauseCause = Literal["paused", "too_many_aborts", "not_drawn"]
"""Why a task is paused: by the council, or by the contract after aborted rounds or a missed draw."""
QualityCause = Literal["work_refused", "model_harmed", "model_trivial"]
"""Why the hub holds a private task; see `contracts.quality`."""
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
    PauseCause,
    QualityCause,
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
"""The causes that parties report to each other, and that reach every hospital."""
AbsenceCause = Literal[
    "not_connected",
    "no_reply",
    "node_failed",
    "inner_failed",
    "hospitals_unavailable",
    "too_late",
    "policy_refused",
    "not_approved",
    "chain_unavailable",
    "hub_unavailable",
    "wrong_key",
    "signer_unavailable",
    "incompatible_version",
    "aggregate_mismatch",
    "reply_rejected",
    "refused",
]
"""Why a network misses a phase of a round. If its node says so, this is its error code, without details."""
ABSENCE_CAUSES: tuple[AbsenceCause, ...] = get_args(AbsenceCause)
LocalCause = Literal[
    "signatures",
    "enrolment",
    "fine",
    "withdrawal",
    "too_few_approvals",
    "forged",
    "no_blocks",
    "endpoint_failed",
    "audit_failed",
    "maintenance",
    "coordinator_failed",
    "silent",
    "certificate_expiring",
    "unknown",
]
"""The causes that the hub or a node finds itself, and shows only to its own users."""
EXPECTED_CAUSES: tuple[WaitCause, ...] = ("working", "scheduled")
"""The causes that nobody has to resolve, however long they last."""

QUALITY_CAUSES: dict[QualityCause, str] = {
    "work_refused": "the networks refuse each other's work",
    "model_harmed": "the model is harmed",
    "model_trivial": "the model is not usefully better than the trivial answer",
}

_CAUSES: dict[WaitCause | AbsenceCause | LocalCause, str] = {
    "decision": "has not decided yet",
    "approval_expired": "must renew its approval",
    "plugin_not_approved": "has not approved the task's plugin",
    "no_records": "has not registered records for the task",
    "model_missing": "has not fetched the base model",
    "statistics_only": "has approved neither training nor voting",
    "outside_hours": "permits no work at this time",
    "policy_refused": "has a policy that forbids the work",
    "failed": "failed in its last attempt",
    "paused": "has paused the work",
    "too_many_aborts": "must unpause the task, which paused itself after several aborted rounds in a row",
    "not_drawn": "must unpause the task, which paused itself because a round was not drawn in time",
    **{cause: f"has paused the task, because {text}" for cause, text in QUALITY_CAUSES.items()},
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
    "no_reply": "has not replied",
    "node_failed": "had a failure of its node",
    "inner_failed": "had a failure of the job at its server or hospitals",
    "hospitals_unavailable": "had no running server, or too few hospitals that could work",
    "too_late": "had hospitals that were not done in time",
    "not_approved": "has not approved the task, or has revoked its approval",
    "chain_unavailable": "cannot read the chain",
    "hub_unavailable": "could not download the round's artifacts from the hub, or upload its own",
    "wrong_key": "signs with another key than the chain knows",
    "signer_unavailable": "gets no response from the process that holds its signing key",
    "incompatible_version": "runs a version that is incompatible with the hub's",
    "aggregate_mismatch": "reports that the model of an earlier round is forged",
    "reply_rejected": "sent a reply that breaks a rule of the protocol",
    "signatures": "has not signed a governance action",
    "enrolment": "has not decided on a network's enrolment",
    "fine": "has not responded to a fine",
    "withdrawal": "has not recorded the remedy for a withdrawal of consent",
    "too_few_approvals": "has a task that too few networks have approved",
    "forged": "has not voided a forged round",
    "no_blocks": "has sent the hub no new blocks",
    "endpoint_failed": "has an unhealthy RPC endpoint",
    "audit_failed": "has an audit log that failed its integrity check",
    "maintenance": "needs maintenance",
    "coordinator_failed": "has a round coordinator that has stopped",
    "silent": "has stopped reporting",
    "certificate_expiring": "has a certificate that expires soon",
    "unknown": "sent nothing, for an unknown reason",
}


class LifecycleModel(BaseModel):
    """An immutable report without unknown fields."""

    model_config = ConfigDict(frozen=True, extra="forbid")


class Wait(LifecycleModel):
    """For whom a task waits, why and since when. `name` is that of a hospital or a network."""

    party: Party
    name: DisplayName | None = None
    cause: WaitCause
    since_unix_s: UnixSeconds

    def describe(self) -> str:
        """Return the party and the cause in English, such as "hospital va has not decided yet"."""
        who = f"{self.party} {self.name}" if self.name else f"the {self.party}"
        return f"{who} {_CAUSES[self.cause]}"

    def is_stuck(self, now_unix_s: float, after_s: float) -> bool:
        """Return whether somebody has to resolve this, and it has lasted for at least `after_s`."""
        return self.cause not in EXPECTED_CAUSES and now_unix_s >= self.since_unix_s + after_s


class DetailedWait(Wait):
    """A wait with the place where it applies. Unlike a plain one, it is never passed on to another party.

    `node` is the network that it concerns. `subject` is a governance action's digest, an enrolling network's
    name, or what needs maintenance. `number` is the id of an enrolment or a withdrawal, the missing seats or
    signatures, the audit log's row, or the round after which the hub paused a task. `detail` is an action's
    kind, or an English message. `since_unix_s` is 0 if the start is unknown, and `until_unix_s` the deadline.
    """

    cause: WaitCause | AbsenceCause | LocalCause  # type: ignore[assignment]
    since_unix_s: UnixSeconds = 0
    until_unix_s: int | None = None
    task: int | None = None
    round: int | None = None
    phase: WorkingPhase | None = None
    node: str | None = None
    subject: str | None = None
    number: int | None = None
    detail: str | None = None


class WaitList(ResponseModel):
    """A list of waits."""

    items: tuple[DetailedWait, ...]


class Participation(LifecycleModel):
    """A hospital's part in a task since `since_unix_s`. `obstacle` is the cause of its own wait."""

    decision: Decision
    obstacle: WaitCause | None = None
    since_unix_s: UnixSeconds


class NetworkTask(LifecycleModel):
    """A network's part in a task, and that of each of its hospitals, by name.

    `task` is null while the spec is a template, for which the hospitals are only asked for counts. The
    network's `decision` is `approved` once its operator has approved, and `ready` once the node has signed.
    `waits` are those within the network. With `has_unnamed_hospitals`, it leaves out some hospitals and their
    waits, because they do not share their status.
    """

    spec_digest: Digest
    task: NonNegativeInt | None
    decision: Decision
    hospitals: Annotated[dict[Name, Participation], Field(max_length=MAX_SITES)]
    waits: Annotated[tuple[Wait, ...], Field(max_length=MAX_WAITS)] = ()
    has_unnamed_hospitals: bool = False

    def restrict_to(self, named: Collection[str]) -> Self:
        """Return a copy that says nothing about any hospital but these."""
        return self.model_copy(
            update={
                "hospitals": {name: each for name, each in self.hospitals.items() if name in named},
                "waits": tuple(each for each in self.waits if each.party != "hospital" or each.name in named),
                "has_unnamed_hospitals": any(name not in named for name in self.hospitals),
            }
        )


def find_own_cause(waits: Iterable[Wait]) -> WaitCause | None:
    """Return the cause that a network reports about itself. Those of its hospitals are not passed on."""
    for each in waits:
        if each.party == "network" and each.cause not in (*EXPECTED_CAUSES, "decision"):
            return each.cause
        if each.party == "chain":
            # Its node cannot read the chain, which is no outage for the others.
            return "failed"
    return None


def find_reported_cause(report: NetworkTask) -> WaitCause | None:
    """Return why a network cannot work on a task, according to its report."""
    can_work = any(each.decision == "ready" and not each.obstacle for each in report.hospitals.values())
    return find_own_cause(report.waits) or (
        None if can_work or report.has_unnamed_hospitals or not report.hospitals else "too_few_hospitals"
    )


def lacks_hospitals(report: NetworkTask) -> bool:
    """Return whether too few hospitals can work, so that the hub goes on and the node does not object."""
    # A hospital shows a failure until its retry has finished.
    may_be_retrying = any(each.obstacle == "failed" for each in report.hospitals.values())
    cause = find_reported_cause(report)
    if cause == "too_few_hospitals":
        return not (may_be_retrying or report.has_unnamed_hospitals)
    return cause in ("server_unreachable", "hospitals_refused")


class TaskOrigin(LifecycleModel):
    """The consortium that a task comes from, according to a node. Its hospitals cannot verify this.

    `hub` is its hub's host name. `networks` are those that the hub lists for the task, by their names or else
    their addresses.
    """

    hub: Annotated[str, Field(max_length=300)]
    networks: Annotated[tuple[Annotated[str, Field(max_length=100)], ...], Field(max_length=MAX_NAMED)] = ()


class Offer(LifecycleModel):
    """A task as a node presents it to its hospitals.

    `task` is null while the spec is a template, for which they are only asked for counts. `rounds` are those
    of the terms. `round` is the latest one, or 0 if the node has no seat in it. A task that the network
    has refused `is_over` too. `terms` are set if a hospital's approval makes the node sign them.
    `training_s` and `committing_s` are their deadlines, with which a hospital compares its forecast.
    """

    spec_digest: Digest
    plugin_digest: Digest | None = None
    task: NonNegativeInt | None
    rounds: Annotated[StrictInteger, Field(ge=1, le=MAX_ROUNDS)] = 1
    terms: Terms | None = None
    origin: TaskOrigin | None = None
    training_s: PositiveInt | None = None
    committing_s: PositiveInt | None = None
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
        now_unix_s: The chain's time as far as the server knows it, with which a site compares its own.
    """

    offers: Offers | None
    failures: Participations = {}
    node_silent_since_unix_s: UnixSeconds | None = None
    now_unix_s: UnixSeconds | None = None


class HospitalReports(LifecycleModel):
    """The response of a network's server to the node's offers.

    Attributes:
        sites: The latest reports of the hospitals that have sent one since the server started.
        connected: The hospitals that are reporting now.
        shares_status: Whether each of the `sites` lets the hub know its name and state, if it has said.
        missing_files: The offers' files that the node must still send.
    """

    sites: Annotated[dict[Name, Participations], Field(max_length=MAX_SITES)] = {}
    connected: Annotated[tuple[Name, ...], Field(max_length=MAX_SITES)] = ()
    shares_status: Annotated[dict[Name, bool], Field(max_length=MAX_SITES)] = {}
    missing_files: Annotated[tuple[Digest, ...], Field(max_length=2 * MAX_TASKS)] = ()


class NetworkReports(LifecycleModel):
    """The state of a network's inner tier. `reports` is null if its server cannot be reached.

    `sites` lists all hospitals, of which a round needs `min_sites` of the `training_sites`.
    """

    sites: Annotated[tuple[Name, ...], Field(max_length=MAX_SITES)]
    training_sites: Annotated[tuple[Name, ...], Field(max_length=MAX_SITES)]
    min_sites: NonNegativeInt
    reports: HospitalReports | None


class TaskPart(ResponseModel):
    """A network's or a hospital's part in a task. `since_unix_s` is null if the time is unknown.

    A network is `approved` once its operator has approved, and `ready` once its node has signed. A revoked
    approval counts as `refused`. Its `parts` are its hospitals, and its `waits` those within it. A hospital's
    `waits` say why it cannot work now, even if the task goes on without it.

    The hub shows a network's `parts`, its `waits` and the `reason` for its refusal only to admins, auditors
    and its own operators. For others, `parts` is null.
    """

    name: str | None
    node: AddressText | None = None
    state: LifecycleState
    since_unix_s: int | None
    reason: str | None = None
    waits: tuple[Wait, ...] = ()
    parts: tuple["TaskPart", ...] | None = ()

    @classmethod
    def from_participation(cls, name: str, own: Participation, *, is_in_round: bool, is_over: bool) -> Self:
        """Describe a hospital's part from its report. The flags are those of `derive_state`."""
        waits = []
        if own.obstacle is not None:
            waits.append(Wait(party="hospital", name=name, cause=own.obstacle, since_unix_s=own.since_unix_s))
        state = derive_state(own.decision, is_in_round=is_in_round, is_over=is_over)
        return cls(name=name, state=state, since_unix_s=own.since_unix_s, waits=waits)


class TaskStatus(ResponseModel):
    """A task's state at one party, and for whom it waits.

    `party` and `party_name` say whose view this is. A template `is_feasibility`: it asks only for counts,
    and has no number in `task`. `round` is the latest one, while the state is `in_round`. `parts` are the
    networks at the hub, the hospitals at a node, and the hospital itself at a hospital. Only a hospital
    knows `delivered_unix_s`, when the final model arrived.

    At the hub, `waits` names no hospital, and is empty only if the task is over.
    """

    party: Party
    party_name: str | None = None
    task: int | None
    name: str | None
    spec_digest: Digest
    is_feasibility: bool = False
    state: LifecycleState
    round: int | None
    delivered_unix_s: float | None = None
    waits: tuple[Wait, ...]
    parts: tuple[TaskPart, ...] = ()

    def select_notified_waits(self) -> Sequence[Wait]:
        """Return the waits that this party's notifications and metrics cover."""
        return () if self.state == "refused" else self.waits

    def describe(self) -> str:
        """Return the task's state, its parts and its waits as lines for a terminal."""
        title = f"template {self.spec_digest}" if self.task is None else f"task {self.task}"
        lines = [f"{title} ({self.name or 'no name yet'}): {format_state(self.state, self.round)}"]
        for part in self.parts:
            own = part.waits if part.node is None else ()
            lines.append(f"{part.name or part.node}: {format_state(part.state, self.round, own)}")
        return "\n  ".join([*lines, *map(format_wait, self.waits)])


def derive_state(decision: Decision, *, is_in_round: bool, is_over: bool) -> LifecycleState:
    """Return a task's state at a party.

    Args:
        decision: What the party reported.
        is_in_round: Whether its network has a seat in the task's latest round.
        is_over: Whether the task has ended. A refusal stays visible.
    """
    if decision == "refused":
        return decision
    if is_over:
        return "finished"
    return "in_round" if decision == "ready" and is_in_round else decision


def parse_absence_cause(code: str) -> AbsenceCause:
    """Return the cause that a node's error code stands for. An unknown code counts as `refused`."""
    return next((each for each in ABSENCE_CAUSES if each == code), "refused")


def format_state(state: LifecycleState, round_number: int | None, own: Sequence[Wait] = ()) -> str:
    """Return a state and a party's own waits for a terminal, such as "approved, has paused the work"."""
    text = f"in round {round_number}" if state == "in_round" and round_number else state
    return ", ".join([text, *(_CAUSES[each.cause] for each in own if each.cause != "decision")])


def format_wait(wait: Wait) -> str:
    """Return a wait for a terminal."""
    return f"waiting since {format_unix_time(wait.since_unix_s)}: {wait.describe()}"
