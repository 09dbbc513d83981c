"""Who did not take part in a round, and why, in words for people.

The chain says who was drawn and handed nothing in; the conductor, which asked them, notes what kept them.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from contracts.absence import AbsenceReason
from contracts.phase import Phase
from orchestrator.domain.state import RoundState

WORKING_PHASES = (Phase.TRAINING, Phase.COMMITTING, Phase.REVEALING, Phase.ATTESTING)
"""The phases in which nodes hand something in."""

_AT_THE_NODE = 'Its operator finds the cause with "collegium node status".'
_WORDS = {
    AbsenceReason.NOT_CONNECTED: (
        "its node is not connected to the hub",
        'Its operator checks that "collegium node start" runs and reaches the hub.',
    ),
    AbsenceReason.NO_ANSWER: ("its node was asked and gave no answer", _AT_THE_NODE),
    AbsenceReason.NODE_FAILED: ("its node failed", _AT_THE_NODE),
    AbsenceReason.INNER_FAILED: ("the work failed inside the network", _AT_THE_NODE),
    AbsenceReason.TOO_LATE: (
        "its hospitals were not done in time",
        "Longer phases in the next task, or fewer steps, help if this happens again.",
    ),
    AbsenceReason.POLICY_REFUSED: (
        "a hospital's own policy does not allow this work",
        'The network decides: its operator sees the rule with "collegium node status".',
    ),
    AbsenceReason.NOT_APPROVED: (
        "the network has not approved the task, or took its approval back",
        'Its operator approves with "collegium node approve".',
    ),
    AbsenceReason.CHAIN_UNAVAILABLE: (
        "its node cannot read the chain",
        "Its operator checks rpc_url in its node.json.",
    ),
    AbsenceReason.WRONG_KEY: (
        "its node signs with another key than the chain knows",
        'Its operator compares the keys with "collegium node status".',
    ),
    AbsenceReason.SIGNER_UNAVAILABLE: (
        "the process that holds its signing key does not answer",
        'Its operator starts "collegium node signer".',
    ),
    AbsenceReason.ANSWER_REFUSED: (
        "what its node sent breaks a rule of the protocol",
        "Its operator checks that node and hub are of one version.",
    ),
    AbsenceReason.REFUSED: ("its node refused", _AT_THE_NODE),
}
_UNKNOWN = ("nothing came, and the hub does not know why", _AT_THE_NODE)


@dataclass(frozen=True)
class AbsenceNote:
    """What kept a drawn node in a phase, and since when, as the conductor saw it."""

    node: str
    reason: AbsenceReason
    since_unix_s: int


@dataclass(frozen=True)
class Absence:
    """A node that did not hand in what a phase asked of it, or cannot at the moment.

    ``why`` is a clause about the node, ``advice`` a sentence. Reason and time are None where none was noted.
    """

    node: str
    phase: Phase
    reason: AbsenceReason | None
    since_unix_s: int | None
    why: str
    advice: str


def missing(state: RoundState, phase: Phase) -> tuple[str, ...]:
    """Who was asked in a phase and has handed nothing in, in the order of the draw."""
    match phase:
        case Phase.TRAINING:
            asked, came = state.proposers, {proposal.node for proposal in state.proposals}
        case Phase.COMMITTING:
            asked, came = state.voters, {vote.node for vote in state.votes}
        case Phase.REVEALING:
            committed = {vote.node for vote in state.votes}
            asked = tuple(node for node in state.voters if node in committed)
            came = {vote.node for vote in state.votes if vote.scores_micronats is not None}
        case _:
            asked, came = state.voters, {attestation.node for attestation in state.attestations}
    return tuple(node for node in asked if node not in came)


def absences(state: RoundState, notes: dict[Phase, tuple[AbsenceNote, ...]]) -> tuple[Absence, ...]:
    """Who missed a phase that is over, and who is kept from the present one; by phase."""
    return tuple(
        absence
        for phase in WORKING_PHASES
        if phase <= state.last_open_phase
        for absence in _of_phase(state, phase, notes.get(phase, ()))
    )


def _of_phase(state: RoundState, phase: Phase, notes: Iterable[AbsenceNote]) -> Iterable[Absence]:
    note_of = {note.node: note for note in notes}
    is_over = _is_over(state, phase)
    for node in missing(state, phase):
        note = note_of.get(node)
        if is_over or (note is not None and note.reason is not AbsenceReason.NO_ANSWER):
            why, advice = _UNKNOWN if note is None else _WORDS[note.reason]
            yield Absence(
                node=node,
                phase=phase,
                reason=None if note is None else note.reason,
                since_unix_s=None if note is None else note.since_unix_s,
                why=why,
                advice=advice,
            )


def _is_over(state: RoundState, phase: Phase) -> bool:
    """Whether it is too late for the phase; a round that is aborted before a deadline cuts a phase short."""
    if phase < state.last_open_phase:
        return True
    return state.phase.closed and state.phases[-1].started_unix_s > state.deadline_unix_s
