"""Event types, their visibility, and the translation of chain events into hub events."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from contracts.protocol import events
from contracts.protocol.settlement import Fault, Standing
from orchestrator.web.access.principal import Principal

Fact = str | int | bool | None


@dataclass(frozen=True)
class Announcement:
    """The content of an event: its kind, the task, round and node it concerns, and extra fields."""

    kind: str
    task: int | None = None
    round: int | None = None
    node: str | None = None
    facts: Mapping[str, Fact] = field(default_factory=dict)


@dataclass(frozen=True)
class StreamEvent:
    """A stored event, with the id from which a stream can be resumed."""

    id: int
    created_unix_s: int
    announcement: Announcement


UNRESTRICTED_ROLES = ("admin", "auditor")
PUBLIC_PREFIXES = ("task.", "round.", "evaluation.", "chain.")
"""Kinds of events that every role sees, provided that the event is not about a particular network."""


def is_visible(event: Announcement, reader: Principal) -> bool:
    """Return whether a caller may see an event in the hub's event stream.

    ``StreamRepository.newest`` applies the same rule in SQL.

    An operator sees the events about its own network, and the progress of tasks and rounds. A new family of
    events is hidden until it is added to ``PUBLIC_PREFIXES``.
    """
    if reader.role in UNRESTRICTED_ROLES:
        return True
    return event.kind.startswith(PUBLIC_PREFIXES) if event.node is None else event.node == reader.node


_EVENT_KINDS: dict[type[events.ContractEvent], tuple[str, ...]] = {
    events.ActionExecuted: ("action.executed",),
    events.CouncilChanged: ("council.changed", "threshold"),
    events.HelperNamed: ("council.helper_named", "helper"),
    events.PayWeightSet: ("group.pay_weight_set", "group", "weight_percent"),
    events.NodeAdmitted: ("node.admitted", "group"),
    events.NodeDismissed: ("node.dismissed",),
    events.SignerRotated: ("node.signer_rotated", "signer"),
    events.ConsentGiven: ("group.consent_given", "group", "member"),
    events.PayeeChanged: ("group.payee_changed", "group", "payee"),
    events.OwnerChanged: ("group.owner_changed", "group", "owner"),
    events.TaskCreated: ("task.created", "spec_digest"),
    events.Approved: ("task.approved",),
    events.Revoked: ("task.revoked",),
    events.TaskPauseChanged: ("task.paused",),
    events.TaskCancelled: ("task.cancelled",),
    events.TaskStoppedEarly: ("task.stopped_early",),
    events.TaskEnded: ("task.ended",),
    events.RoundRequested: ("round.requested",),
    events.Drawn: ("round.drawn",),
    events.PhaseChanged: ("round.phase", "deadline_unix_s"),
    events.EarlyEndAnnounced: ("round.early_end_announced", "earliest_end_unix_s"),
    events.DeadlineKept: ("round.deadline_kept",),
    events.PhaseEndedEarly: ("round.phase_ended_early",),
    events.Proposed: ("round.proposed",),
    events.Opened: ("round.opened", "adapter_digest"),
    events.Committed: ("round.committed",),
    events.Revealed: ("round.revealed",),
    events.Tallied: ("round.tallied",),
    events.Attested: ("round.attested",),
    events.Settled: ("round.settled",),
    events.RoundClosed: ("round.closed", "parent_digest"),
    events.RoundVoided: ("round.voided",),
    events.PointsWithheld: ("task.points_withheld", "group", "is_withheld"),
    events.Funded: ("treasury.funded", "amount", "funder"),
    events.Deposited: ("treasury.deposited", "amount"),
    events.Withdrawn: ("treasury.withdrawn", "amount"),
    events.Fined: ("fault.fined", "amount", "appeal_until_unix_s"),
    events.RoundBooked: ("treasury.booked",),
    events.Waived: ("fault.waived", "amount"),
    events.Claimed: ("treasury.claimed", "amount", "group"),
    events.Refunded: ("treasury.refunded", "amount", "funder"),
}
"""For each chain event: the hub's event kind, then the fields to copy."""


def translate_chain_event(event: events.ContractEvent) -> Iterator[Announcement]:
    """Convert one contract event into the events of the hub's stream.

    Usually yields one. A round's settlement also yields one per fault, and a skipped relay call yields none.
    """
    if isinstance(event, events.RelaySkipped):
        return
    (kind, *names), fields = _EVENT_KINDS[type(event)], vars(event)
    # Amounts exceed the integers that JSON clients can represent exactly.
    facts: dict[str, Fact] = {name: str(fields[name]) if name == "amount" else fields[name] for name in names}
    if "phase" in fields:
        facts["phase"] = fields["phase"].label
    match event:
        case events.ActionExecuted():
            facts["action"] = event.digest
        case events.TaskPauseChanged(is_paused=False):
            kind = "task.unpaused"
        case events.Tallied():
            facts = {"accepted": event.standings.count(Standing.ACCEPTED), "proposals": len(event.nodes)}
        case events.Settled(task, number, nodes, _, faults):
            for node, fault in zip(nodes, faults, strict=True):
                if fault is not Fault.NONE:
                    yield Announcement("fault.recorded", task, number, node, {"fault": fault.name.lower()})
    yield Announcement(kind, fields.get("task"), fields.get("round"), fields.get("node"), facts)
