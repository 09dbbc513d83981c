"""Why a round ended without a new model. It is not on chain, but derived from the messages."""

from dataclasses import dataclass
from typing import Literal

from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Standing, decide_outcome, find_majority_digest, proposal_quorum
from orchestrator.chain.projection.state import RoundState

FailureCause = Literal[
    "not_drawn",
    "interrupted",
    "too_few_proposals",
    "too_few_votes",
    "undecided",
    "unscored",
    "refused",
    "disagreement",
    "worse",
]


@dataclass(frozen=True)
class RoundFailure:
    """The cause of an aborted or rejected round.

    Attributes:
        cause: The rule that ended it.
        nodes: The networks that were missing, whose proposals failed, or that voted against the new model.
        count: How many proposals or votes there were, if they were too few.
        needed: How many the round needed.
    """

    cause: FailureCause
    nodes: tuple[str, ...] = ()
    count: int = 0
    needed: int = 0


def explain_failure(state: RoundState) -> RoundFailure | None:
    """Return why a round was aborted or rejected, or None if it is open or final."""
    if state.phase not in (Phase.ABORTED, Phase.REJECTED):
        return None
    if (phase := state.last_open_phase) is Phase.REQUESTED:
        return RoundFailure("not_drawn")
    missing, count = state.missing(phase), len(state.submitters(phase))
    if missing and not state.has_ended(phase):
        return RoundFailure("interrupted")
    if phase <= Phase.OPENING:
        if count < (needed := proposal_quorum(len(state.proposers), len(state.seats))):
            absent = tuple(node for node in state.proposers if node not in state.submitters(phase))
            return RoundFailure("too_few_proposals", absent, count, needed)
    elif count < (needed := len(state.voters) // 2 + 1):
        absent = tuple(node for node in state.voters if node not in state.submitters(phase))
        return RoundFailure("too_few_votes", absent, count, needed)
    elif phase is Phase.REVEALING:
        return _explain_tally(state)
    elif phase is Phase.ATTESTING:
        return _explain_attestations(state)
    return RoundFailure("interrupted")


def _explain_tally(state: RoundState) -> RoundFailure:
    def select(*standings: Standing) -> tuple[str, ...]:
        return tuple(each.node for each in state.proposals if each.standing in standings)

    if state.phase is Phase.REJECTED:
        return RoundFailure("refused", select(Standing.REFUSED, Standing.BROKEN))
    if select(Standing.NONE):
        return RoundFailure("interrupted")
    if undecided := select(Standing.UNDECIDED):
        return RoundFailure("undecided", undecided)
    if unscored := select(Standing.UNSCORED):
        return RoundFailure("unscored", unscored)
    # The missing proposals could have made up for the refused ones.
    return RoundFailure("refused", select(Standing.REFUSED, Standing.BROKEN))


def _explain_attestations(state: RoundState) -> RoundFailure:
    attested = [(each.aggregate_digest, each.score_micronats) for each in state.attestations]
    if state.phase is Phase.ABORTED and decide_outcome(attested, len(state.voters))[0] is not Phase.ABORTED:
        return RoundFailure("interrupted")
    if (digest := find_majority_digest([each for each, _ in attested], len(state.voters))) is None:
        return RoundFailure("disagreement")
    scores = {
        each.node: each.score_micronats for each in state.attestations if each.aggregate_digest == digest
    }
    return RoundFailure("worse", tuple(node for node, score in scores.items() if score < 0))
