"""Dropping messages can abort a round, but cannot change its result, unless two of three go on alone.

A message that is delayed past its deadline is refused, so delaying is the same as dropping. Small consortia
are enumerated and large ones are fuzzed. A differential test holds the Solidity to the same rules.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations, combinations_with_replacement, product
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from contracts.protocol import settlement
from contracts.protocol.messages import BROKEN_SCORE, MAX_PROPOSERS, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.protocol.phase import Phase
from contracts.protocol.settlement import ProposalTally, Standing
from tests.support.protocol_examples import address

TOLERANCE = 50_000
PASS, FAIL = -TOLERANCE, -TOLERANCE - 1
MAX_VOTERS = 64
NODES = tuple(address(number) for number in range(1, MAX_PROPOSERS + MAX_VOTERS + 1))


@dataclass(frozen=True)
class Round:
    """The drawn nodes, and those of their messages that reach the chain."""

    proposers: Sequence[str]
    voters: Sequence[str]
    opened: Sequence[str]
    ballots: Mapping[str, Mapping[str, int]]
    attestations: Mapping[str, tuple[str, int]]

    @property
    def seats(self) -> int:
        return len({*self.proposers, *self.voters})

    def play(self) -> tuple[Phase, str | None, set[str]]:
        """Return the closing phase, the attested digest, and the accepted proposers."""
        opened = settlement.sort_addresses(self.opened)
        reveals = {voter: [ballot[node] for node in opened] for voter, ballot in self.ballots.items()}
        if not settlement.is_majority(len(reveals), len(self.voters)):
            return Phase.ABORTED, None, set()
        tallies = settlement.tally(opened, self.voters, reveals, TOLERANCE)
        phase, digest = settlement.phase_after_tally(tallies, len(self.proposers), self.seats), None
        if phase is Phase.ATTESTING:
            phase, digest = settlement.decide_outcome(self.attestations.values(), len(self.voters))
        return phase, digest, {each.node for each in tallies if each.accepted and phase is Phase.FINAL}

    def with_ballots(self, voters: Sequence[str]) -> "Round":
        return replace(self, ballots={voter: self.ballots[voter] for voter in voters})


def subsets(nodes: Sequence[str]) -> Iterator[tuple[str, ...]]:
    for size in range(len(nodes) + 1):
        yield from combinations(nodes, size)


def all_rounds(size: int, scores: Sequence[int]) -> Iterator[Round]:
    """Yield a round for every way to vote, in a consortium where everybody proposes and votes."""
    nodes = NODES[:size]
    pairs = [(voter, node) for voter in nodes for node in nodes if voter != node]
    for chosen in product(scores, repeat=len(pairs)):
        score = dict(zip(pairs, chosen, strict=True))
        ballots = {voter: {node: score.get((voter, node), 0) for node in nodes} for voter in nodes}
        yield Round(nodes, nodes, nodes, ballots, dict.fromkeys(nodes, ("model", 1)))


@pytest.mark.parametrize(
    ("size", "scores"),
    [(2, (PASS, FAIL, BROKEN_SCORE, UNAVAILABLE_SCORE)), (4, (PASS, FAIL))],
)
def test_no_set_of_dropped_votes_changes_the_result_of_a_small_round(size: int, scores: list[int]) -> None:
    finished = 0
    for complete in all_rounds(size, scores):
        expected = complete.play()
        for voters in subsets(complete.voters):
            result = complete.with_ballots(voters).play()
            assert result[0] is Phase.ABORTED or result == expected, (complete, voters)
            finished += result[0] is not Phase.ABORTED
    assert finished


def test_two_of_three_decide_as_they_would_alone() -> None:
    for alone in all_rounds(2, (1, PASS, FAIL, BROKEN_SCORE, UNAVAILABLE_SCORE)):
        assert replace(alone, proposers=NODES[:3], voters=NODES[:3]).play() == alone.play()


def test_of_three_no_dropped_vote_lets_in_a_proposal_that_both_others_fail() -> None:
    for complete in all_rounds(3, (1, PASS, FAIL)):
        for voters in subsets(complete.voters):
            for node in complete.with_ballots(voters).play()[2]:
                assert any(
                    ballot[node] >= PASS for voter, ballot in complete.ballots.items() if voter != node
                )


def standing(scores: Sequence[int | None]) -> ProposalTally:
    judges = NODES[1 : len(scores) + 1]
    reveals = {judge: [score] for judge, score in zip(judges, scores, strict=True) if score is not None}
    return settlement.tally(NODES[:1], judges, reveals, TOLERANCE)[0]


# The next three tests take one message away from every possible state, complete or not. By induction that
# covers every set of dropped messages, for sizes at which whole rounds cannot be enumerated.


@pytest.mark.parametrize("judges", [1, *range(3, 12)])
def test_a_withheld_score_never_reverses_a_verdict_or_enlarges_an_effect(judges: int) -> None:
    kinds = (None, 1, PASS, FAIL, BROKEN_SCORE, UNAVAILABLE_SCORE)
    for scores in combinations_with_replacement(kinds, judges):
        before = standing(scores)
        for index in {scores.index(kind) for kind in scores if kind is not None}:
            # A voter scores UNAVAILABLE when the hub withholds the adapter's file.
            for withheld in (None, UNAVAILABLE_SCORE):
                after = standing((*scores[:index], withheld, *scores[index + 1 :]))
                assert before.accepted or not after.accepted
                assert before.refused or not after.refused
                assert before.standing is Standing.BROKEN or after.standing is not Standing.BROKEN
                low, high = sorted((0, before.effect_micronats))
                assert low <= after.effect_micronats <= high
                if withheld is None and before.standing in (Standing.ACCEPTED, Standing.UNDECIDED):
                    assert after.standing in (Standing.ACCEPTED, Standing.UNDECIDED)


@pytest.mark.parametrize("proposers", range(2, MAX_PROPOSERS + 1))
@pytest.mark.parametrize("other_seats", [0, 1, 4, 16])
def test_dropped_proposals_never_reverse_the_tally_and_exclude_only_a_minority(
    proposers: int, other_seats: int
) -> None:
    seats = proposers + other_seats

    def phase(accepted: int, refused: int) -> Phase:
        standings = [Standing.ACCEPTED] * accepted + [Standing.REFUSED] * refused
        return settlement.phase_after_tally(
            [ProposalTally("", each, 0) for each in standings], proposers, seats
        )

    for good in range(proposers + 1):
        for accepted, refused in product(range(good + 1), range(proposers - good + 1)):
            allowed = Phase.REJECTED if seats == 3 else Phase.ABORTED
            assert phase(accepted, refused) in (Phase.ABORTED, allowed, phase(good, proposers - good))
            if phase(accepted, refused) is Phase.ATTESTING:
                assert 2 * (proposers - accepted - refused) < seats
                assert accepted + refused > 1
                assert other_seats or (2 * accepted > good and accepted > 1)


@pytest.mark.parametrize("voters", [2, *range(4, 13)])
def test_a_dropped_attestation_never_reverses_the_outcome(voters: int) -> None:
    kinds = (None, ("one", 0), ("one", -1), ("other", 0), ("other", -1))
    for sent in combinations_with_replacement(kinds, voters):
        arrived = [each for each in sent if each is not None]
        before = settlement.decide_outcome(arrived, voters)
        for index in range(len(arrived)):
            after = settlement.decide_outcome(arrived[:index] + arrived[index + 1 :], voters)
            assert after in ((Phase.ABORTED, None), before)


def test_two_of_three_attesters_decide_as_they_would_alone() -> None:
    for sent in product((("one", 0), ("one", -1), ("other", 0)), repeat=2):
        assert settlement.decide_outcome(sent, 3) == settlement.decide_outcome(sent, 2)


def random_round(random: Random) -> Round:
    """Build a large round whose votes are mostly clear, so that many of them finish despite losses."""
    proposers = NODES[: random.randint(2, MAX_PROPOSERS)]
    voters = NODES[random.randint(0, len(proposers)) :][: random.randint(4, MAX_VOTERS)]
    support = {node: random.choice((0.05, 0.5, 0.6, 0.95, 1.0, 1.0)) for node in (*proposers, "model")}

    def score(subject: str, threshold: int) -> int:
        if random.random() < support[subject]:
            return random.randint(threshold, SCORE_LIMIT_MICRONATS)
        return random.randint(-SCORE_LIMIT_MICRONATS, threshold - 1)

    ballots = {
        voter: {
            node: random.choices((score(node, PASS), BROKEN_SCORE, UNAVAILABLE_SCORE), (48, 1, 1))[0]
            for node in proposers
        }
        for voter in voters
    }
    digests = random.choices(("model", "other"), (9, 1), k=len(voters))
    attestations = {voter: (digest, score("model", 0)) for voter, digest in zip(voters, digests, strict=True)}
    return Round(proposers, voters, proposers, ballots, attestations)


@settings(max_examples=300)
@given(st.randoms(use_true_random=True), st.floats(0, 0.5))
def test_dropped_messages_do_not_change_the_result_of_a_large_round(random: Random, loss_rate: float) -> None:
    def delivered(nodes: Sequence[str]) -> list[str]:
        return [node for node in nodes if random.random() >= loss_rate]

    complete = random_round(random)
    phase, digest, accepted = complete.play()
    lossy = replace(
        complete.with_ballots(delivered(complete.voters)),
        attestations={voter: complete.attestations[voter] for voter in delivered(complete.voters)},
    )
    assert lossy.play() in ((Phase.ABORTED, None, set()), (phase, digest, accepted))

    # A dropped proposal cannot be told from an absent proposer, so a minority of the seats may be left out.
    lossy_phase, _, lossy_accepted = replace(lossy, opened=delivered(complete.proposers)).play()
    assert lossy_phase in (Phase.ABORTED, phase)
    if lossy_phase is Phase.FINAL:
        assert lossy_accepted <= accepted
        assert 2 * len(accepted - lossy_accepted) < complete.seats
