"""The waits for the networks that missed a phase of a round.

The chain shows which drawn nodes submitted nothing. The round coordinator or the worker notes the cause.
"""

from collections.abc import Iterable, Sequence

from sqlalchemy import select

from contracts.api.lifecycle import AbsenceCause, DetailedWait
from contracts.protocol.phase import Phase
from orchestrator.chain.projection.state import RoundState
from orchestrator.database import UnitOfWork
from orchestrator.rounds.tables import AbsenceNote

WORKING_PHASES = (Phase.TRAINING, Phase.OPENING, Phase.COMMITTING, Phase.REVEALING, Phase.ATTESTING)
"""The phases in which nodes submit messages."""

_CHECK_STATUS = 'Its operator finds the cause with "collegium node status".'
_ADVICE: dict[AbsenceCause, str] = {
    "not_connected": 'Its operator checks that "collegium node start" runs and reaches the hub.',
    "hospitals_unavailable": 'Its operator sees which with "collegium node tasks".',
    "too_late": "Longer phases in the next task, or fewer steps, help if this happens again.",
    "policy_refused": 'The network decides: its operator sees the rule with "collegium node status".',
    "not_approved": 'Its operator approves with "collegium node approve".',
    "chain_unavailable": "Its operator checks rpc_url in its node.toml.",
    "hub_unavailable": 'Its operator sees why with "collegium node status"; the fault may be the hub\'s.',
    "wrong_key": 'Its operator compares the keys with "collegium node status".',
    "signer_unavailable": 'Its operator starts "collegium node start" again.',
    "incompatible_version": "Upgrade the older one, so that the message formats match.",
    "aggregate_mismatch": 'Check the task with "collegium verify"; the council voids a forged round.',
    "reply_rejected": "Its operator checks that node and hub run the same version.",
}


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


def load_absences(unit: UnitOfWork, state: RoundState) -> tuple[DetailedWait, ...]:
    """Return one round's absences, with their causes as far as they are known."""
    return build_absences(state, load_absence_notes(unit, state.task, state.round, state.round))


def build_absences(state: RoundState, notes: Sequence[AbsenceNote]) -> tuple[DetailedWait, ...]:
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
) -> Iterable[DetailedWait]:
    notes_by_node = {note.node: note for note in notes if (note.round, note.phase) == (state.round, phase)}
    is_over = state.has_ended(phase)
    for node in state.missing(phase):
        note = notes_by_node.get(node)
        if is_over or (note is not None and note.reason != "no_reply"):
            wait = DetailedWait(
                party="network",
                cause=note.reason if note else "unknown",
                since_unix_s=note.since_unix_s if note else 0,
                task=state.task,
                round=state.round,
                phase=phase.label,
                node=node,
            )
            advice = _ADVICE.get(note.reason, _CHECK_STATUS) if note else _CHECK_STATUS
            yield wait.model_copy(update={"detail": f"{wait.describe().capitalize()}. {advice}"})
