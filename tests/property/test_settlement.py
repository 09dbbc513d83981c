"""Property tests for round settlement."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from contracts.protocol import settlement
from contracts.protocol.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.protocol.settlement import Votes
from tests.support.protocol_examples import address, digest

NODES = st.sampled_from([address(number) for number in range(1, 8)])
NUMBERS = st.integers(-3, 3) | st.integers(-SCORE_LIMIT_MICRONATS, SCORE_LIMIT_MICRONATS)
SCORES = NUMBERS | st.sampled_from([BROKEN_SCORE, UNAVAILABLE_SCORE])
TOLERANCES = st.sampled_from([0, 2, 50_000])


@st.composite
def rounds(draw: st.DrawFn) -> Votes:
    """Generate a draw, the proposals that were opened, and the reveals of most voters."""
    proposers = draw(st.lists(NODES, min_size=2, max_size=4, unique=True))
    opened = proposers[: draw(st.integers(1, len(proposers)))]
    voters = draw(st.lists(NODES, min_size=3, unique=True))
    revealed = voters[: draw(st.integers(len(voters) // 2 + 1, len(voters)))]
    reveals = {voter: [draw(SCORES) for _ in opened] for voter in revealed}
    return Votes(proposers, voters, opened, reveals, draw(TOLERANCES))


@given(rounds())
def test_points_never_exceed_the_round_budget_in_any_message_order(votes: Votes) -> None:
    backwards = Votes(
        [*votes.proposers][::-1],
        [*votes.voters][::-1],
        [*votes.opened][::-1],
        dict(reversed([*votes.reveals.items()])),
        votes.tolerance_micronats,
    )
    earned = settlement.compute_points(votes)
    assert sum(max(0, units) for units in earned.values()) <= settlement.ROUND_POINTS
    assert settlement.compute_points(backwards) == earned


@given(rounds())
def test_only_a_rejected_proposal_or_a_skipped_vote_loses_points(votes: Votes) -> None:
    in_debt = {node for node, units in settlement.compute_points(votes).items() if units < 0}
    tallies = settlement.tally(votes.opened, votes.voters, votes.reveals, votes.tolerance_micronats)
    silent = {*votes.voters} - {*votes.reveals} - ({*votes.proposers} - {*votes.opened})
    blank = {
        voter
        for voter, scores in votes.reveals.items()
        if all(
            each.node == voter or score == UNAVAILABLE_SCORE
            for each, score in zip(tallies, scores, strict=True)
        )
    }
    refused = {each.node for each in tallies if each.refused}
    assert silent - {*votes.proposers} <= in_debt <= silent | blank | refused


@given(rounds(), st.data())
def test_a_nodes_scores_never_change_its_points_and_withholding_them_never_pays(
    votes: Votes, data: st.DataObject
) -> None:
    for node in {*votes.opened} & {*votes.reveals}:
        withheld = {voter: scores for voter, scores in votes.reveals.items() if voter != node}
        silent = settlement.compute_points(replace(votes, reveals=withheld))[node]
        honest, lying, unchanged = (
            settlement.compute_points(replace(votes, reveals=withheld | {node: scores}))[node]
            for scores in (
                [data.draw(NUMBERS) for _ in votes.opened],
                [data.draw(NUMBERS | st.just(BROKEN_SCORE)) for _ in votes.opened],
                votes.reveals[node],
            )
        )
        assert silent < honest == lying
        assert unchanged in (silent, honest)


@given(st.lists(NUMBERS, min_size=2, max_size=7), st.lists(NUMBERS, max_size=6))
def test_a_minority_cannot_move_an_effect_beyond_the_honest_scores(
    honest: list[int], lies: list[int]
) -> None:
    assert min(honest) <= settlement.effect(honest + lies[: len(honest) - 1]) <= max(honest)
    assert settlement.effect(-score for score in honest) == -settlement.effect(honest)


@given(st.dictionaries(NODES, st.integers(1, 7)), st.integers(1, 255), st.integers(2, 5), st.integers(3, 8))
def test_group_gets_one_seat_and_both_roles_only_if_seats_are_scarce(
    groups: dict[str, int], number: int, proposers: int, voters: int
) -> None:
    seats = settlement.assign_seats(groups, number)
    assert sorted(groups[node] for node in seats) == sorted(set(groups.values()))
    proposing, voting = settlement.draw(digest(number), seats, proposers, voters)
    for drawn, most in ((proposing, proposers), (voting, voters), (proposing + voting, proposers + voters)):
        assert len(set(drawn) & set(seats)) == min(most, len(seats))


@given(st.lists(st.integers(1, 1 << 96), max_size=4), st.lists(st.integers(-(10**6), 10**6), max_size=3))
def test_all_funds_are_paid_out_up_to_rounding(parts: list[int], balances: list[int]) -> None:
    funded, earned = sum(parts), sum(max(0, balance) for balance in balances)
    paid = [settlement.compute_payout(funded, 3, balance) for balance in balances]
    refunds = [settlement.compute_refund(funded, 3, earned, part) for part in parts]
    assert 0 <= funded - sum(paid + refunds) <= len(paid + refunds)
    assert all(refund <= part for refund, part in zip(refunds, parts, strict=True))
