"""Tests for settlement, on rounds small enough to compute by hand."""

import pytest

from contracts.aggregation.spec import Krum, WeightedMean
from contracts.protocol import settlement
from contracts.protocol.messages import BROKEN_SCORE as BROKEN
from contracts.protocol.messages import SCORE_LIMIT_MICRONATS as LIMIT
from contracts.protocol.messages import UNAVAILABLE_SCORE as UNAVAILABLE
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import Fault, ProposalTally, Result, Standing, Votes
from tests.support.protocol_examples import address, digest

A, B, C, D, E = NODES = tuple(address(number) for number in range(1, 6))


def test_nodes_are_ordered_by_number_and_not_by_the_case_of_a_checksum() -> None:
    assert settlement.sort_addresses(["0xB0", "0xa0"]) == ("0xa0", "0xB0")


def test_nodes_of_one_group_rotate_through_its_seat() -> None:
    groups = {D: 1, A: 1, C: 1, B: 2}
    assert [settlement.assign_seats(groups, number) for number in (1, 2, 3)] == [(B, C), (B, D), (A, B)]


def test_nodes_with_negative_points_vote_first_and_propose_last() -> None:
    (a, b, c, d, e), _ = settlement.draw(digest(7), NODES, {}, 5, 5)
    assert settlement.draw(digest(7), NODES, {}, 2, 4) == ((a, b), (c, d, e, a))
    assert settlement.draw(digest(7), NODES, {a: -1, b: 0, e: 9}, 2, 3) == ((b, c), (a, d, e))
    assert settlement.draw(digest(7), NODES, {a: -1}, 16, 3) == ((b, c, d, e, a), (b, c, d))


def test_every_permutation_of_seats_can_be_drawn() -> None:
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
        ([9, 4, None], 4),
        ([9, None, UNAVAILABLE], 0),
    ],
)
def test_the_effect_is_the_median_nearest_to_zero(scores: list[int | None], effect: int) -> None:
    assert settlement.effect(scores) == effect


@pytest.mark.parametrize("votes_too", [False, True])
@pytest.mark.parametrize(
    ("scores", "standing", "effect"),
    [
        ([-10, -10], Standing.ACCEPTED, -10),
        ([-11, -11], Standing.REFUSED, -11),
        ([5, 6, None], Standing.ACCEPTED, 5),
        ([5, 6, None, UNAVAILABLE], Standing.ACCEPTED, 0),
        ([5, -LIMIT], Standing.ACCEPTED, 0),
        ([5, UNAVAILABLE], Standing.ACCEPTED, 0),
        ([5, -LIMIT, None], Standing.UNDECIDED, 0),
        ([5, -LIMIT, UNAVAILABLE], Standing.UNSCORED, 0),
        ([BROKEN, BROKEN, None], Standing.BROKEN, -LIMIT),
        ([BROKEN, BROKEN, 5], Standing.BROKEN, -LIMIT),
        ([BROKEN, -11, 5], Standing.REFUSED, -11),
        ([BROKEN, BROKEN, UNAVAILABLE, UNAVAILABLE], Standing.UNSCORED, 0),
        ([-LIMIT, -LIMIT], Standing.REFUSED, -LIMIT),
        ([BROKEN, None], Standing.UNDECIDED, 0),
        ([-10], Standing.ACCEPTED, 0),
        ([-11], Standing.REFUSED, 0),
        ([BROKEN], Standing.REFUSED, 0),
        ([UNAVAILABLE], Standing.UNSCORED, 0),
    ],
)
def test_a_standing_follows_from_the_scores_of_the_others(
    scores: list[int | None], standing: Standing, effect: int, votes_too: bool
) -> None:
    votes_by_node = dict(zip(NODES[1:], scores, strict=False)) | ({A: LIMIT} if votes_too else {})
    reveals = {voter: [score] for voter, score in votes_by_node.items() if score is not None}
    assert settlement.tally([A], votes_by_node, reveals, 10) == (ProposalTally(A, standing, effect),)


def make_votes(reveals: dict[str, list[int]], nodes: tuple[str, ...], tolerance: int = 100) -> Votes:
    return Votes(nodes, nodes, nodes, reveals, tolerance)


def test_proposers_are_paid_by_their_margin_above_the_threshold() -> None:
    votes = Votes([A, B], [C, D], [A, B], {C: [200, 0], D: [200, 0]}, 100)
    assert settlement.proposer_points(votes) == {A: 450_000, B: 150_000}


def test_harm_beyond_the_tolerance_costs_its_share_rounded_towards_zero() -> None:
    votes = Votes([A, B], [C, D], [A, B], {C: [500, -200], D: [500, -200]}, 100)
    assert settlement.compute_points(votes) == {A: 600_000, B: -85_714, C: 200_000, D: 200_000}


def test_one_micronat_of_harm_costs_next_to_nothing() -> None:
    votes = Votes([A, B], [C, D], [A, B], {C: [-1, 0], D: [-1, 0]}, 50_000)
    assert settlement.proposer_points(votes) == {A: 299_996, B: 300_003}


@pytest.mark.parametrize("arrived", [(A, B), (A, B, C)], ids=["dropped", "file withheld"])
def test_a_missing_rival_does_not_raise_the_pay_of_the_others(arrived: tuple[str, ...]) -> None:
    reveals = dict.fromkeys((D, E), (0, 0, UNAVAILABLE)[: len(arrived)])
    votes = Votes([A, B, C], [D, E], arrived, reveals, 100)
    assert settlement.proposer_points(votes) == {A: 200_000, B: 200_000}


def test_a_poisoner_that_withholds_its_reveal_loses_points_all_the_same() -> None:
    votes = make_votes({node: [0, 0, 0, -LIMIT] for node in (A, B, C)}, (A, B, C, D))
    assert settlement.compute_points(votes)[D] < -599_000


def test_downvoting_rivals_earns_least_and_gives_nobody_negative_points() -> None:
    reveals = {A: [0, -LIMIT, -LIMIT + 1], B: [200, 0, 600], C: [200, 400, 0]}
    assert settlement.compute_points(make_votes(reveals, (A, B, C))) == {
        A: 120_000,
        B: 253_333,
        C: 253_333,
    }


def test_rejected_proposal_earns_nothing_with_two_seats() -> None:
    votes = make_votes({A: [0, -101], B: [5, 0]}, (A, B))
    assert settlement.proposer_points(votes) == {A: 300_000, B: 0}


@pytest.mark.parametrize(
    ("ballot", "units"),
    [
        ([75, 0], 100_000),
        ([1, 0], 100_000),
        ([0, 0], 25_000),
        ([0, 75], 25_000),
        ([75, -101], 50_000),
        ([75, UNAVAILABLE], 12_500),
        ([-LIMIT + 1, BROKEN], 0),
    ],
)
def test_a_voter_is_paid_for_its_verdicts_and_its_ranking(ballot: list[int], units: int) -> None:
    others = {address(number): [75, 0] for number in (6, 7, 8)}
    votes = Votes([A, B], [C, *others], [A, B], others | {C: ballot}, 100)
    assert settlement.voter_points(votes)[C] == units


@pytest.mark.parametrize(
    ("standings", "phase"),
    [
        ("AAAA", Phase.ATTESTING),
        ("AAA", Phase.ATTESTING),
        ("AAAU", Phase.ATTESTING),
        ("AARB", Phase.ATTESTING),
        ("AAR", Phase.ATTESTING),
        ("AAA?", Phase.ABORTED),
        ("AAUU", Phase.ABORTED),
        ("ARR", Phase.ABORTED),
        ("ARRB", Phase.REJECTED),
        ("RRRU", Phase.REJECTED),
        ("RRR?", Phase.REJECTED),
    ],
)
def test_the_tally_counts_four_drawn_proposers(standings: str, phase: Phase) -> None:
    by_letter = {
        "A": Standing.ACCEPTED,
        "R": Standing.REFUSED,
        "B": Standing.BROKEN,
        "U": Standing.UNSCORED,
        "?": Standing.UNDECIDED,
    }
    tallies = [ProposalTally(A, by_letter[letter], 0) for letter in standings]
    assert settlement.phase_after_tally(tallies, 4) is phase


@pytest.mark.parametrize(
    ("digests", "scores", "outcome"),
    [
        ("xx", [1, 1], (Phase.ABORTED, None)),
        ("xxy", [1, 1, 1], (Phase.ABORTED, None)),
        ("xxx", [-1, -1, 9], (Phase.ABORTED, None)),
        ("xxxy", [-1, -1, -1, 9], (Phase.REJECTED, None)),
        ("yxxx", [-9, -9, 0, 0], (Phase.FINAL, "x")),
        ("xxxx", [-9, -9, 1, 1], (Phase.FINAL, "x")),
    ],
)
def test_majority_of_four_voters_finalises_an_aggregate(
    digests: str, scores: list[int], outcome: object
) -> None:
    assert settlement.decide_outcome(list(zip(digests, scores, strict=True)), 4) == outcome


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
def test_worst_fault_counts_and_silence_only_if_the_majority_responded(
    change: dict[str, object], faults: dict[str, Fault]
) -> None:
    everyone = dict.fromkeys(("proposers", "voters", "sealed", "opened", "committed", "revealed"), NODES[:4])
    assert (
        settlement.find_faults(**everyone | {"last_phase": Phase.ATTESTING, "tallies": ()} | change) == faults
    )


def test_results_omit_nodes_without_points_or_faults() -> None:
    results = settlement.build_results({C: -4, B: 0}, {A: Fault.SILENT})
    assert results == (Result(A, 0, Fault.SILENT), Result(C, -4, Fault.NONE))


def test_fine_is_a_share_of_full_collateral_capped_by_the_amount_held() -> None:
    assert [settlement.compute_fine(fault, 1_099, 600) for fault in Fault] == [0, 10, 54, 219]
    assert settlement.compute_fine(Fault.BROKEN, 1_000, 7) == 7


def test_points_have_a_fixed_price_and_the_rest_is_refunded() -> None:
    assert settlement.compute_payout(10**30, 3, 1) == 10**24 // 3
    assert settlement.compute_payout(10**30, 3, -1) == 0
    assert settlement.compute_refund(1_000, 2, 500_000, 333) == 249
    assert settlement.compute_refund(0, 2, 500_000, 0) == 0


def test_weighted_rules_use_positive_effects_as_weights() -> None:
    by_improvement = WeightedMean(rule="weighted_mean")
    equal = WeightedMean(rule="weighted_mean", weights="equal")
    assert settlement.aggregation_weights([7, -3, 0], by_improvement) == (7, 0, 0)
    assert settlement.aggregation_weights([-1, -3, 0], by_improvement) == (1, 1, 1)
    assert settlement.aggregation_weights([7, -3, 0], equal) == (1, 1, 1)
    assert settlement.aggregation_weights([7, -3, 0], Krum(rule="krum", byzantine=0)) == (1, 1, 1)
    assert settlement.aggregation_weights([], by_improvement) == ()
