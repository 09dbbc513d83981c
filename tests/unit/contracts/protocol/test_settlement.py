"""Tests for settlement, on rounds small enough to compute by hand."""

import pytest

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


def test_proposers_vote_only_if_the_other_seats_are_too_few() -> None:
    (a, b, c, d, e), _ = settlement.draw(digest(7), NODES, 5, 5)
    assert settlement.draw(digest(7), NODES, 2, 4) == ((a, b), (c, d, e, a))
    assert settlement.draw(digest(7), NODES, 16, 3) == ((a, b, c, d, e), (a, b, c))


def test_every_permutation_of_seats_can_be_drawn() -> None:
    assert len({settlement.draw(digest(seed), (A, B, C), 3, 3) for seed in range(50)}) == 6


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
        ([1, -11], Standing.ACCEPTED, 0),
        ([0, -11], Standing.REFUSED, 0),
        ([0, BROKEN], Standing.REFUSED, 0),
        ([0, None], Standing.ACCEPTED, 0),
        ([0, UNAVAILABLE], Standing.UNSCORED, 0),
        ([0, 0, -11, -11], Standing.ACCEPTED, 0),
        ([5, UNAVAILABLE], Standing.ACCEPTED, 0),
        ([5, -LIMIT, None], Standing.UNDECIDED, 0),
        ([5, -LIMIT, UNAVAILABLE], Standing.UNSCORED, 0),
        ([BROKEN, BROKEN, None], Standing.BROKEN, -LIMIT),
        ([BROKEN, BROKEN, 5], Standing.BROKEN, -LIMIT),
        ([BROKEN, -11, 5], Standing.REFUSED, -11),
        ([BROKEN, BROKEN, UNAVAILABLE, UNAVAILABLE], Standing.UNSCORED, 0),
        ([-LIMIT, -LIMIT], Standing.REFUSED, -LIMIT),
        ([BROKEN, None], Standing.REFUSED, 0),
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


@pytest.mark.parametrize("tolerance", [0, 100, 2_000_000])
def test_accepted_proposals_earn_the_same_whatever_their_scores(tolerance: int) -> None:
    reveals = dict.fromkeys((D, E), (LIMIT, -tolerance, -tolerance - 1))
    votes = Votes([A, B, C], [D, E], [A, B, C], reveals, tolerance)
    assert settlement.compute_points(votes) == {A: 333_333, B: 333_333, C: -333_333, D: 0, E: 0}


@pytest.mark.parametrize("arrived", [(A, B), (A, B, C)], ids=["dropped", "file withheld"])
def test_a_missing_rival_does_not_raise_the_pay_of_the_others(arrived: tuple[str, ...]) -> None:
    reveals = dict.fromkeys((D, E), (0, 0, UNAVAILABLE)[: len(arrived)])
    votes = Votes([A, B, C], [D, E], arrived, reveals, 100)
    assert settlement.compute_points(votes) == {A: 333_333, B: 333_333, C: 0, D: 0, E: 0}


@pytest.mark.parametrize(("score", "units"), [(0, 0), (UNAVAILABLE, -250_000), (-LIMIT, -500_000)])
def test_a_withheld_reveal_costs_a_share_whatever_the_proposal_earned(score: int, units: int) -> None:
    votes = make_votes({node: [0, 0, 0, score] for node in (A, B, C)}, (A, B, C, D))
    assert settlement.compute_points(votes)[D] == units


@pytest.mark.parametrize(
    ("ballot", "units"),
    [
        ([UNAVAILABLE, UNAVAILABLE, UNAVAILABLE, 0], 0),
        ([UNAVAILABLE, UNAVAILABLE, 0, 0], 250_000),
        ([UNAVAILABLE, UNAVAILABLE, BROKEN, 0], 250_000),
    ],
)
def test_only_a_ballot_without_a_score_for_another_costs_a_share(ballot: list[int], units: int) -> None:
    votes = make_votes({node: [0, 0, 0, 0] for node in (A, B, C)} | {D: ballot}, (A, B, C, D))
    assert settlement.compute_points(votes) == dict.fromkeys((A, B, C), 250_000) | {D: units}


def test_unavailable_costs_nothing_if_no_judged_proposal_was_decided() -> None:
    votes = make_votes({A: [0, UNAVAILABLE], B: [-LIMIT, 0]}, (A, B))
    assert settlement.compute_points(votes) == {A: 0, B: 0}


def test_an_absent_network_loses_only_the_share_of_its_proposal() -> None:
    votes = Votes(NODES[:4], NODES[:4], (A, B, C), dict.fromkeys((A, B, C), (0, 0, 0)), 100)
    assert settlement.compute_points(votes)[D] == 0


def test_one_of_two_cannot_make_a_round_stagnant() -> None:
    assert not settlement.is_stagnant([("x", -1), ("x", 5)], 2, 5)
    assert settlement.is_stagnant([("x", -1), ("x", 4)], 2, 5)


def test_a_tie_costs_no_points() -> None:
    reveals = {A: [0, -LIMIT, -LIMIT], B: [200, 0, 0], C: [200, 400, 0]}
    assert settlement.compute_points(make_votes(reveals, (A, B, C))) == dict.fromkeys((A, B, C), 333_333)


@pytest.mark.parametrize(
    ("seats", "voters", "tolerated"),
    [(0, 64, 0), (2, 64, 0), (3, 64, 1), (4, 64, 1), (32, 64, 15), (20, 7, 3), (256, 64, 31)],
)
def test_terms_tolerate_fewer_than_half_of_their_voters(seats: int, voters: int, tolerated: int) -> None:
    assert settlement.count_tolerated_dishonest(seats, voters) == tolerated


@pytest.mark.parametrize(
    ("scores", "phase"),
    [([0, 0], Phase.FINAL), ([LIMIT, -1], Phase.REJECTED), ([LIMIT], Phase.ABORTED), ([-1], Phase.ABORTED)],
)
def test_two_voters_must_agree(scores: list[int], phase: Phase) -> None:
    assert settlement.decide_outcome([("x", score) for score in scores], 2)[0] is phase


@pytest.mark.parametrize(
    ("digests", "scores", "is_stagnant"),
    [
        ("", [], False),
        ("xxxx", [-1, -1, -1, LIMIT], True),
        ("xxxx", [4, 4, 4, LIMIT], True),
        ("xxxx", [-LIMIT, -LIMIT, 5, 5], False),
        ("xxx", [4, 4, 5], False),
        ("xxxy", [4, 4, 5, 4], False),
    ],
)
def test_only_a_majority_of_four_voters_makes_a_round_stagnant(
    digests: str, scores: list[int], is_stagnant: bool
) -> None:
    assert settlement.is_stagnant(list(zip(digests, scores, strict=True)), 4, 5) is is_stagnant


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
    assert settlement.phase_after_tally(tallies, 4, 4) is phase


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
        ({"attested": {A: "x", B: "x", C: "x"}}, {D: Fault.SILENT}),
        ({"attested": {A: "x", B: "x", C: "x", D: "y"}}, {D: Fault.SILENT}),
        ({"attested": {A: "x", B: "x", C: "y"}}, {}),
        ({"attested": {A: "x", B: "x", C: "x"}, "ended_early": [Phase.ATTESTING]}, {}),
        ({"attested": {A: "x", B: "x", C: "x"}, "revealed": (A, B, C)}, {D: Fault.UNREVEALED}),
        ({"tallies": [ProposalTally(A, Standing.BROKEN, -LIMIT)]}, {A: Fault.BROKEN}),
        ({"tallies": [ProposalTally(A, Standing.REFUSED, -LIMIT)]}, {}),
    ],
)
def test_worst_fault_counts_and_silence_only_if_the_majority_responded(
    change: dict[str, object], faults: dict[str, Fault]
) -> None:
    everyone = dict.fromkeys(("proposers", "voters", "sealed", "opened", "committed", "revealed"), NODES[:4])
    rest = {"last_phase": Phase.ATTESTING, "tallies": (), "attested": {}}
    assert settlement.find_faults(**everyone | rest | change) == faults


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
