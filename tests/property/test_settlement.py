"""What holds for the settlement of any round."""

from hypothesis import given
from hypothesis import strategies as st

from contracts import settlement
from contracts.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from tests.unit.protocol_examples import address, digest

NODES = st.sampled_from([address(number) for number in range(1, 8)])
NUMBERS = st.integers(-3, 3) | st.integers(-SCORE_LIMIT_MICRONATS, SCORE_LIMIT_MICRONATS)
SCORES = NUMBERS | st.sampled_from([BROKEN_SCORE, UNAVAILABLE_SCORE])
Round = tuple[list[str], list[str], dict[str, list[int]]]


@st.composite
def rounds(draw: st.DrawFn) -> Round:
    """Who opened a proposal, who was drawn to vote, and what most of these revealed."""
    opened = draw(st.lists(NODES, min_size=1, max_size=4, unique=True))
    voters = draw(st.lists(NODES, min_size=3, unique=True))
    revealed = voters[: draw(st.integers(len(voters) // 2 + 1, len(voters)))]
    return opened, voters, {voter: [draw(SCORES) for _ in opened] for voter in revealed}


@given(rounds())
def test_a_round_gives_no_more_than_it_has_in_whatever_order_messages_came(played: Round) -> None:
    opened, voters, reveals = played
    backwards = (opened[::-1], voters[::-1], dict(reversed(reveals.items())))
    earned = settlement.points(*played)
    assert sum(max(0, units) for units in earned.values()) <= settlement.ROUND_POINTS
    assert settlement.points(*backwards) == earned
    assert settlement.tally(*backwards, 1) == settlement.tally(*played, 1)


@given(rounds(), SCORES, SCORES)
def test_no_score_changes_what_its_voter_earns_as_a_proposer(played: Round, one: int, other: int) -> None:
    opened, voters, reveals = played
    node = opened[0]
    # Equal scores earn a voter nothing, so what is left is the proposer's.
    first, second = (
        settlement.points(opened, {node, *voters}, reveals | {node: [score] * len(opened)})[node]
        for score in (one, other)
    )
    assert first == second


@given(st.lists(NUMBERS, min_size=2, max_size=7), st.lists(NUMBERS, max_size=6))
def test_a_minority_cannot_move_an_effect_beyond_the_honest_scores(
    honest: list[int], lies: list[int]
) -> None:
    assert min(honest) <= settlement.effect(honest + lies[: len(honest) - 1]) <= max(honest)
    assert settlement.effect(-score for score in honest) == -settlement.effect(honest)


@given(st.dictionaries(NODES, st.integers(1, 7)), st.integers(1, 255), st.integers(2, 5), st.integers(3, 8))
def test_a_group_has_one_seat_and_two_roles_only_where_seats_are_few(
    groups: dict[str, int], number: int, proposers: int, voters: int
) -> None:
    seats = settlement.seats(groups, number)
    assert sorted(groups[node] for node in seats) == sorted(set(groups.values()))
    proposing, voting = settlement.draw(digest(number), seats, {}, proposers, voters)
    for drawn, most in ((proposing, proposers), (voting, voters), (proposing + voting, proposers + voters)):
        assert len(set(drawn) & set(seats)) == min(most, len(seats))


@given(st.lists(st.integers(1, 1 << 96), max_size=4), st.lists(st.integers(-(10**6), 10**6), max_size=3))
def test_all_that_was_funded_is_paid_but_for_rounding(parts: list[int], balances: list[int]) -> None:
    funded, earned = sum(parts), sum(max(0, balance) for balance in balances)
    paid = [settlement.payout(funded, 3, balance) for balance in balances]
    refunds = [settlement.refund(funded, 3, earned, part) for part in parts]
    assert 0 <= funded - sum(paid + refunds) <= len(paid + refunds)
    assert all(refund <= part for refund, part in zip(refunds, parts, strict=True))
