"""The settlement, on rounds small enough to work out by hand."""

import pytest

from contracts import settlement
from contracts.aggregation.spec import Krum, WeightedMean
from contracts.messages import BROKEN_SCORE as BROKEN
from contracts.messages import SCORE_LIMIT_MICRONATS as LIMIT
from contracts.messages import UNAVAILABLE_SCORE as UNAVAILABLE
from contracts.phase import Phase
from contracts.settlement import Fault, ProposalTally, Result, Standing
from tests.unit.protocol_examples import address, digest

A, B, C, D, E = NODES = tuple(address(number) for number in range(1, 6))


def test_nodes_are_ordered_by_number_and_not_by_the_case_of_a_checksum() -> None:
    assert settlement.ascending(["0xB0", "0xa0"]) == ("0xa0", "0xB0")


def test_sisters_take_their_seat_in_turn() -> None:
    groups = {D: 1, A: 1, C: 1, B: 2}
    assert [settlement.seats(groups, number) for number in (1, 2, 3)] == [(B, C), (B, D), (A, B)]


def test_who_is_below_zero_votes_first_and_proposes_last() -> None:
    (a, b, c, d, e), _ = settlement.draw(digest(7), NODES, {}, 5, 5)
    assert settlement.draw(digest(7), NODES, {}, 2, 4) == ((a, b), (c, d, e, a))
    assert settlement.draw(digest(7), NODES, {a: -1, b: 0, e: 9}, 2, 3) == ((b, c), (a, d, e))
    assert settlement.draw(digest(7), NODES, {a: -1}, 16, 3) == ((b, c, d, e, a), (b, c, d))


def test_every_order_of_the_seats_can_be_drawn() -> None:
    assert len({settlement.draw(digest(seed), (A, B, C), {}, 3, 3) for seed in range(50)}) == 6


@pytest.mark.parametrize(
    ("scores", "effect"),
    [
        ([], 0),
        ([9], 0),
        ([9, 4], 4),
        ([-9, -4], -4),
        ([-9, 4], 0),
        ([9, -7, 2], 2),
        ([-1, -2, -3, -4], -2),
        ([BROKEN, BROKEN, 5], -LIMIT),
    ],
)
def test_the_effect_is_the_median_nearest_to_zero(scores: list[int], effect: int) -> None:
    assert settlement.effect(scores) == effect


@pytest.mark.parametrize("votes_too", [False, True])
@pytest.mark.parametrize(
    ("scores", "standing", "effect"),
    [
        ([-10, -10], Standing.ACCEPTED, -10),
        ([-11, -11], Standing.REFUSED, -11),
        ([5, 6, None], Standing.ACCEPTED, 5),
        ([5, 6, None, UNAVAILABLE], Standing.UNSCORED, 5),
        ([5, UNAVAILABLE], Standing.UNSCORED, 0),
        ([BROKEN, BROKEN, None, UNAVAILABLE], Standing.BROKEN, -LIMIT),
        ([BROKEN, BROKEN, 5], Standing.REFUSED, -LIMIT),
        ([-LIMIT, -LIMIT], Standing.REFUSED, -LIMIT),
        ([BROKEN, None], Standing.UNSCORED, 0),
        ([-10], Standing.ACCEPTED, 0),
        ([-11], Standing.REFUSED, 0),
        ([BROKEN], Standing.REFUSED, 0),
        ([UNAVAILABLE], Standing.UNSCORED, 0),
    ],
)
def test_a_standing_follows_from_the_scores_of_the_others(
    scores: list[int | None], standing: Standing, effect: int, votes_too: bool
) -> None:
    said = dict(zip(NODES[1:], scores, strict=False)) | ({A: LIMIT} if votes_too else {})
    reveals = {voter: [score] for voter, score in said.items() if score is not None}
    assert settlement.tally([A], said, reveals, 10) == (ProposalTally(A, standing, effect),)


def test_who_keeps_its_vote_back_forfeits_its_proposal() -> None:
    reveals = {B: [9], C: [9]}
    assert settlement.tally([A], [A, B, C], reveals, 0) == (ProposalTally(A, Standing.FORFEITED, 0),)
    assert settlement.points([A], [A, B, C], reveals) == {A: 0, B: 0, C: 0}


@pytest.mark.parametrize("voters", [(A, B, C), (A, B, C, D)], ids=["three", "four, one late"])
def test_a_poisoner_who_votes_the_others_down_keeps_only_itself_out(voters: tuple[str, ...]) -> None:
    reveals = {A: [40, 30, -900], B: [50, 20, -800], C: [-LIMIT, -LIMIT, LIMIT]}
    assert [each.accepted for each in settlement.tally([A, B, C], voters, reveals, 0)] == [True, True, False]
    earned = settlement.points([A, B, C], voters, reveals)
    assert earned[C] < 0 == earned[A] == earned[B]


def test_one_of_three_can_keep_both_rivals_out_by_saying_unavailable_but_earns_no_more() -> None:
    reveals = {A: [0, UNAVAILABLE, UNAVAILABLE], B: [9, 0, 9], C: [9, 9, 0]}
    assert [each.accepted for each in settlement.tally(reveals, reveals, reveals, 0)] == [True, False, False]
    assert settlement.points(reveals, reveals, reveals) == {A: 200_000, B: 0, C: 0}


def test_a_voter_earns_by_the_order_of_best_and_worst() -> None:
    reveals = {C: [30, 10], D: [20, 20], E: [10, 15]}
    # With E's own scores praised the effects are 30 and 20; with C's they are equal.
    assert settlement.points([A, B], [C, D, E], reveals) == {A: 342_857, B: 257_142, C: 0, D: 0, E: -133_333}


def test_harm_costs_its_share_rounded_towards_zero() -> None:
    earned = settlement.points([A, B], [C, D], {C: [6, -1], D: [6, -1]})
    assert earned == {A: 600_000, B: -85_714, C: 200_000, D: 200_000}


@pytest.mark.parametrize(
    ("standing", "phase"),
    [
        (Standing.ACCEPTED, Phase.ATTESTING),
        (Standing.REFUSED, Phase.REJECTED),
        (Standing.BROKEN, Phase.REJECTED),
        (Standing.FORFEITED, Phase.ABORTED),
        (Standing.UNSCORED, Phase.ABORTED),
    ],
)
def test_a_round_is_rejected_only_if_all_were_judged(standing: Standing, phase: Phase) -> None:
    tallies = [ProposalTally(A, Standing.FORFEITED, 0), ProposalTally(B, standing, 0)]
    assert settlement.phase_after_tally(tallies) is phase
    with_unscored = settlement.phase_after_tally([*tallies, ProposalTally(C, Standing.UNSCORED, 0)])
    assert with_unscored is (Phase.ABORTED if phase.closed else phase)


@pytest.mark.parametrize(
    ("digests", "scores", "outcome"),
    [
        ("xx", [1, 1], (Phase.ABORTED, None)),
        ("xxy", [1, 1, 1], (Phase.ABORTED, None)),
        ("xxxy", [-1, -1, 9, 9], (Phase.REJECTED, None)),
        ("yxxx", [-9, -9, 0, 0], (Phase.FINAL, "x")),
        ("xxxx", [-9, -9, 1, 1], (Phase.FINAL, "x")),
    ],
)
def test_most_of_four_voters_make_an_aggregate_final(
    digests: str, scores: list[int], outcome: object
) -> None:
    assert settlement.outcome(list(zip(digests, scores, strict=True)), 4) == outcome


@pytest.mark.parametrize(
    ("change", "faults"),
    [
        ({}, {}),
        ({"proposers": NODES, "last_phase": Phase.TRAINING}, {E: Fault.SILENT}),
        ({"opened": (A, B, C)}, {D: Fault.SILENT}),
        ({"opened": (A, B)}, {}),
        ({"voters": NODES}, {E: Fault.SILENT}),
        ({"voters": NODES, "last_phase": Phase.OPENING}, {}),
        ({"opened": (A, B, C), "revealed": (A, B, C)}, {D: Fault.UNREVEALED}),
        ({"revealed": (A, B)}, {}),
        ({"tallies": [ProposalTally(A, Standing.BROKEN, -LIMIT)]}, {A: Fault.BROKEN}),
        ({"tallies": [ProposalTally(A, Standing.REFUSED, -LIMIT)]}, {}),
    ],
)
def test_the_gravest_fault_counts_and_silence_only_where_most_answered(
    change: dict[str, object], faults: dict[str, Fault]
) -> None:
    everyone = dict.fromkeys(("proposers", "voters", "sealed", "opened", "committed", "revealed"), NODES[:4])
    assert settlement.faults(**everyone | {"last_phase": Phase.ATTESTING, "tallies": ()} | change) == faults


def test_results_leave_out_who_has_neither_points_nor_a_fault() -> None:
    results = settlement.results({C: -4, B: 0}, {A: Fault.SILENT})
    assert results == (Result(A, 0, Fault.SILENT), Result(C, -4, Fault.NONE))


def test_a_fine_is_a_part_of_the_full_collateral_as_far_as_that_is_held() -> None:
    assert [settlement.fine(fault, 1_099, 600) for fault in Fault] == [0, 10, 54, 219]
    assert settlement.fine(Fault.BROKEN, 1_000, 7) == 7


def test_a_point_has_a_fixed_price_and_the_rest_goes_back() -> None:
    assert settlement.payout(10**30, 3, 1) == 10**24 // 3
    assert settlement.payout(10**30, 3, -1) == 0
    assert settlement.refund(1_000, 2, 500_000, 333) == 249
    assert settlement.refund(0, 2, 500_000, 0) == 0


def test_weights_are_the_positive_effects_where_the_rule_weighs() -> None:
    by_improvement = WeightedMean(rule="weighted_mean")
    equal = WeightedMean(rule="weighted_mean", weights="equal")
    assert settlement.aggregation_weights([7, -3, 0], by_improvement) == (7, 0, 0)
    assert settlement.aggregation_weights([-1, -3, 0], by_improvement) == (1, 1, 1)
    assert settlement.aggregation_weights([7, -3, 0], equal) == (1, 1, 1)
    assert settlement.aggregation_weights([7, -3, 0], Krum(rule="krum", byzantine=0)) == (1, 1, 1)
    assert settlement.aggregation_weights([], by_improvement) == ()


# Known and accepted: docs/protocol.md says each of these.


def test_where_no_rival_helps_the_least_harm_costs_all_points() -> None:
    reveals = {C: [-1, 0], D: [-1, 0]}
    assert settlement.tally([A, B], [C, D], reveals, 10)[0].accepted
    assert settlement.points([A, B], [C, D], reveals)[A] == -600_000


def test_a_hub_that_withholds_adapters_shifts_points() -> None:
    for rivals, units in ((50, 200_000), (UNAVAILABLE, 600_000)):
        assert settlement.points([A, B, C], NODES, dict.fromkeys(NODES, (50, rivals, rivals)))[A] == units


def test_two_voters_can_call_a_withheld_adapter_broken() -> None:
    voters = [address(number) for number in range(1, 10)]
    reveals = {node: [BROKEN if node in (B, C) else UNAVAILABLE] for node in voters}
    assert settlement.tally([A], voters, reveals, 0)[0].standing is Standing.BROKEN


def test_one_of_three_who_answer_can_keep_rivals_out_but_uses_no_round_up() -> None:
    reveals = {A: [0, 50, -900], B: [50, 0, -900], C: [UNAVAILABLE, UNAVAILABLE, 0]}
    tallies = settlement.tally([A, B, C], [A, B, C, D], reveals, 10)
    assert [each.standing for each in tallies] == [Standing.UNSCORED, Standing.UNSCORED, Standing.REFUSED]
    assert settlement.phase_after_tally(tallies) is Phase.ABORTED
