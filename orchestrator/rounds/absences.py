"""Explains absences in plain language.

The chain shows which drawn nodes submitted nothing. The round coordinator or the worker notes the cause.
"""

from collections.abc import Iterable, Sequence

from sqlalchemy import select

from contracts.api.rounds import AbsenceResponse
from contracts.protocol.absence import AbsenceReason
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.state import RoundState
from orchestrator.database import UnitOfWork
from orchestrator.rounds.tables import AbsenceNote

WORKING_PHASES = (Phase.TRAINING, Phase.OPENING, Phase.COMMITTING, Phase.REVEALING, Phase.ATTESTING)
"""The phases in which nodes submit messages."""

_CHECK_STATUS = 'Its operator finds the cause with "collegium node status".'
_EXPLANATIONS = {
    AbsenceReason.NOT_CONNECTED: (
        "its node is not connected to the hub",
        'Its operator checks that "collegium node start" runs and reaches the hub.',
    ),
    AbsenceReason.NO_REPLY: ("its node did not reply", _CHECK_STATUS),
    AbsenceReason.NODE_FAILED: ("its node failed", _CHECK_STATUS),
    AbsenceReason.INNER_FAILED: ("the job failed inside the network", _CHECK_STATUS),
    AbsenceReason.HOSPITALS_UNAVAILABLE: (
        "its server was down, or too few of its hospitals could work",
        'Its operator sees which with "collegium node tasks".',
    ),
    AbsenceReason.TOO_LATE: (
        "its hospitals were not done in time",
        "Longer phases in the next task, or fewer steps, help if this happens again.",
    ),
    AbsenceReason.POLICY_REFUSED: (
        "a hospital's own policy does not allow this work",
        'The network decides: its operator sees the rule with "collegium node status".',
    ),
    AbsenceReason.NOT_APPROVED: (
        "the network has not approved the task, or revoked its approval",
        'Its operator approves with "collegium node approve".',
    ),
    AbsenceReason.CHAIN_UNAVAILABLE: (
        "its node cannot read the chain",
        "Its operator checks rpc_url in its node.toml.",
    ),
    AbsenceReason.HUB_UNAVAILABLE: (
        "its node could not download the round's artifacts from the hub, or upload its own",
        'Its operator sees why with "collegium node status"; the fault may be the hub\'s.',
    ),
    AbsenceReason.WRONG_KEY: (
        "its node signs with another key than the chain knows",
        'Its operator compares the keys with "collegium node status".',
    ),
    AbsenceReason.SIGNER_UNAVAILABLE: (
        "the process that holds its signing key does not respond",
        'Its operator starts "collegium node start" again.',
    ),
    AbsenceReason.INCOMPATIBLE_VERSION: (
        "its node and the hub run incompatible versions",
        "Upgrade the older one, so that the first two numbers match.",
    ),
    AbsenceReason.AGGREGATE_MISMATCH: (
        "its node reports that the model of an earlier round is forged",
        'Check the task with "collegium verify"; the council voids a forged round.',
    ),
    AbsenceReason.REPLY_REJECTED: (
        "what its node sent breaks a rule of the protocol",
        "Its operator checks that node and hub run the same version.",
    ),
    AbsenceReason.REFUSED: ("its node refused", _CHECK_STATUS),
}
_UNKNOWN = ("nothing arrived, and the cause is unknown", _CHECK_STATUS)


def load_absence_notes(unit: UnitOfWork, task: int, first: int, last: int) -> Sequence[AbsenceNote]:
    """Return the notes on why nodes failed to take part in a range of rounds.

    Args:
        unit: Database transaction.
        task: Task number.
        first: First round number.
        last: Last round number, inclusive.
    """
    query = select(AbsenceNote).where(AbsenceNote.task == task, AbsenceNote.round.between(first, last))
    return unit.scalars(query).all()


def load_absences(unit: UnitOfWork, state: RoundState) -> tuple[AbsenceResponse, ...]:
    """Return one round's absences, with their causes as far as they are known."""
    return build_absences(state, load_absence_notes(unit, state.task, state.round, state.round))


def build_absences(state: RoundState, notes: Sequence[AbsenceNote]) -> tuple[AbsenceResponse, ...]:
    """List the nodes that did not submit their expected message in each phase of a round, and why.

    In a phase that is still running, a node is listed only if it has a known cause other than a
    missing reply.
    """
    return tuple(
        absence
        for phase in WORKING_PHASES
        if phase <= state.last_open_phase
        for absence in _build_phase_absences(state, phase, notes)
    )


def _build_phase_absences(
    state: RoundState, phase: Phase, notes: Iterable[AbsenceNote]
) -> Iterable[AbsenceResponse]:
    notes_by_node = {note.node: note for note in notes if (note.round, note.phase) == (state.round, phase)}
    is_over = _is_over(state, phase)
    for node in state.missing(phase):
        note = notes_by_node.get(node)
        if is_over or (note is not None and note.reason != AbsenceReason.NO_REPLY):
            explanation, advice = _UNKNOWN if note is None else _EXPLANATIONS[AbsenceReason(note.reason)]
            yield AbsenceResponse(
                node=node,
                phase=phase.label,
                reason=None if note is None else note.reason,
                since_unix_s=None if note is None else note.since_unix_s,
                explanation=explanation,
                advice=advice,
            )


def _is_over(state: RoundState, phase: Phase) -> bool:
    """Return whether the phase has ended. A phase cut short by an abort does not count."""
    if phase < state.last_open_phase or phase in state.ended_early:
        return True
    return state.phase.closed and state.phases[-1].started_unix_s > state.phases[-2].deadline_unix_s
