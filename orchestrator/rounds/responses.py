"""Converts projected rounds and faults into API responses."""

from collections.abc import Sequence

from contracts.api.ledger import FaultResponse
from contracts.api.rounds import ProposalResponse, RoundResponse, VoteResponse, VoterMetric
from contracts.protocol.settlement import Fault
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.projection.lookups import chain_time_unix_s
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import ResultState, RoundState, VoteState
from orchestrator.common.clock import WallClock
from orchestrator.database import UnitOfWork
from orchestrator.rounds.aggregates import AggregateRepository


def build_round_responses(
    unit: UnitOfWork, states: Sequence[RoundState], clock: WallClock
) -> tuple[RoundResponse, ...]:
    """Build the responses for several rounds, including the hub's gas usage and the voters' metrics.

    Args:
        unit: Database transaction.
        states: Rounds of one task, in ascending order.
        clock: Fallback for the chain time.
    """
    if not states:
        return ()
    now_unix_s = chain_time_unix_s(unit, clock)
    gas = unit[OutboxRepository].gas_by_round(states[0].task, states[0].round, states[-1].round)
    metrics = unit[AggregateRepository].load_voter_metrics(states[0].task)
    return tuple(
        build_round_response(unit, state, gas.get(state.round, {}), now_unix_s, metrics.get(state.round))
        for state in states
    )


def build_fault_response(unit: UnitOfWork, result: ResultState) -> FaultResponse:
    """Build the API response for a fault: a protocol violation recorded against a node in a round."""
    return FaultResponse.from_source(
        result, final=unit[ProjectionRepository].is_final(result), fault=result.fault.name.lower()
    )


def build_round_response(
    unit: UnitOfWork,
    state: RoundState,
    gas: dict[str, int],
    now_unix_s: int,
    voter_metric: VoterMetric | None = None,
) -> RoundResponse:
    """Build the response for one round.

    Args:
        unit: Database transaction, used to determine finality.
        state: The round's projected state.
        gas: Gas that the hub spent on the round, by transaction kind.
        now_unix_s: Current chain time, for the duration of the open phase.
        voter_metric: The metric of its model according to its voters.
    """
    return RoundResponse.from_source(
        state,
        final=unit[ProjectionRepository].is_final(state),
        sealed=sorted(state.seals, key=str.lower),
        proposals=[
            ProposalResponse.from_source(each, standing=each.standing.name.lower() if each.standing else None)
            for each in state.proposals
        ],
        votes=[_vote_view(voter, state.get_vote(voter)) for voter in state.voters],
        points=[result for result in state.results if result.points != 0],
        faults=[
            build_fault_response(unit, result) for result in state.results if result.fault is not Fault.NONE
        ],
        voter_metric=voter_metric,
        gas=gas,
        seconds=state.phase_seconds(now_unix_s),
    )


def _vote_view(voter: str, vote: VoteState | None) -> VoteResponse:
    if vote is None:
        return VoteResponse(node=voter, committed=False, revealed=False, scores_micronats=None)
    revealed = vote.scores_micronats is not None
    return VoteResponse(node=voter, committed=True, revealed=revealed, scores_micronats=vote.scores_micronats)
