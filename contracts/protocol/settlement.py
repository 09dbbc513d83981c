"""Reference implementation of the round rules: seats, draw, tally, points, faults and payouts.

The Solidity contracts are tested against these pure functions. Divisions round towards zero. Sequences are
sorted by node address unless described as in draw order. Scores and effects are in micronats; points are in
units, one million per round. Within one call, a node's address must always use the same letter case.

A proposal's *judges* are the drawn voters other than its proposer.
``docs/reference/protocol.md`` specifies the rules and explains them.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import TypeGuard

from eth_utils.crypto import keccak

from contracts.protocol.codec import abi_encode
from contracts.protocol.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.protocol.phase import Phase

ROUND_POINTS = 1_000_000
"""Units available in a played round. Unearned units are not credited to anyone."""
DEFAULT_WEIGHT_PERCENT, MAX_WEIGHT_PERCENT = 100, 10_000
"""A group's pay weight unless the council sets another, and the highest that it can set."""
GRACE_PERIOD_S = 60
"""The time between the announcement of an early end and that end, in which a node can keep its deadline."""
UNITS_PER_POINT = 1_000
"""User interfaces show points; the chain and the API count units."""
BASIS_POINTS = 10_000
ABORTS_UNTIL_PAUSE = 4
"""The number of consecutive aborted rounds that pauses a task."""
NO_CONTEXT = "0x" + "00" * 16
"""The context of a round before its draw."""


class Standing(IntEnum):
    """The result of the vote on a proposal, numbered as in Solidity."""

    NONE = 0
    UNSCORED = 1
    """Too many judges could not score it. It is excluded, like a proposal that never arrived."""
    REFUSED = 2
    ACCEPTED = 3
    BROKEN = 4
    UNDECIDED = 5
    """The missing reveals could have accepted it, so the round cannot continue."""


class Fault(IntEnum):
    """A drawn node's failure in a round, from least to most serious, numbered as in Solidity."""

    NONE = 0
    SILENT = 1
    UNREVEALED = 2
    BROKEN = 3


FINE_BPS: Mapping[Fault, int] = {Fault.NONE: 0, Fault.SILENT: 100, Fault.UNREVEALED: 500, Fault.BROKEN: 2_000}
"""The fine for each fault, in basis points of the full collateral."""


@dataclass(frozen=True)
class ProposalTally:
    """The standing and the effect of one proposal after the vote."""

    node: str
    standing: Standing
    effect_micronats: int

    @property
    def accepted(self) -> bool:
        """Whether the proposal is included in the aggregate."""
        return self.standing is Standing.ACCEPTED

    @property
    def refused(self) -> bool:
        """Whether the vote found the proposal harmful or broken."""
        return self.standing in (Standing.REFUSED, Standing.BROKEN)


@dataclass(frozen=True)
class Result:
    """A node's points and fault in a closed round; Solidity's ``ResultView``."""

    node: str
    points: int
    fault: Fault


Reveals = Mapping[str, Sequence[int]]
"""Voter → revealed scores, in the proposals' order. A voter that did not reveal is not in it."""
_Scores = Mapping[str, int | None]
"""One proposal's scores by judge, for every drawn judge; None if the judge did not reveal."""


def sort_addresses(nodes: Iterable[str]) -> tuple[str, ...]:
    """Sort addresses by numeric value, regardless of letter case."""
    return tuple(sorted(nodes, key=lambda node: int(node, 16)))


def is_majority(responded: int, expected: int) -> bool:
    """Return whether ``responded`` is more than half of ``expected``."""
    return 2 * responded > expected


def proposal_quorum(num_proposers: int, num_seats: int) -> int:
    """Return how many proposals a round needs: those that remain if a minority of the seats sends none.

    That is a majority if every seat proposes. Otherwise a minority of the seats can be most of the proposers.
    """
    return max(2, num_proposers - (num_seats - 1) // 2)


def count_tolerated_dishonest(seats: int, voters: int) -> int:
    """Return the largest number of dishonest networks that the honest voters outnumber in every draw.

    Args:
        seats: The number of seats in a round.
        voters: The maximum number of voters in the task's terms.
    """
    return max(0, (min(seats, voters) - 1) // 2)


# Request and draw


def assign_seats(groups: Mapping[str, int], round_number: int) -> tuple[str, ...]:
    """Return the nodes among which a round's proposers and voters are drawn: one per group.

    A group is a set of nodes with the same owner. Its nodes take turns from round to round.

    Args:
        groups: The group number of each eligible node.
        round_number: Determines which node of each group has its turn.
    """
    nodes_by_group: dict[int, list[str]] = {}
    for node in sort_addresses(groups):
        nodes_by_group.setdefault(groups[node], []).append(node)
    return sort_addresses(nodes[round_number % len(nodes)] for nodes in nodes_by_group.values())


def draw(
    seed: str, seated: Iterable[str], proposers: int, voters: int
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Choose at random which nodes train in a round (proposers) and which score the results (voters).

    The candidates get one Fisher-Yates shuffle. The first ones propose. The remaining ones vote, followed by
    proposers if more voters are needed. Points and faults play no part.

    Args:
        seed: The round's 32-byte seed.
        seated: The candidate nodes, from ``assign_seats``.
        proposers: The maximum number of proposers.
        voters: The maximum number of voters.

    Returns:
        The proposers and the voters, each in draw order.
    """
    order = list(sort_addresses(seated))
    for i in range(len(order)):
        j = i + int.from_bytes(keccak(abi_encode(["bytes32", "uint256"], [seed, i]))) % (len(order) - i)
        order[i], order[j] = order[j], order[i]
    chosen, others = order[:proposers], order[proposers:]
    return tuple(chosen), (*others, *chosen)[:voters]


# Contexts: 128-bit hashes that bind a message to the results of the previous phase


def training_context(
    *,
    chain_id: int,
    rounds_contract: str,
    task: int,
    round_number: int,
    parent_digest: str,
    seed: str,
    proposers: Sequence[str],
    voters: Sequence[str],
) -> str:
    """Return the 16-byte hash of a round's draw, which messages carry in the Training and Opening phases.

    This *context* binds a signed message to one round and draw, so that it cannot be replayed in another.

    Args:
        chain_id: The chain's ID.
        rounds_contract: The address of the ``Rounds`` contract.
        task: The task's number.
        round_number: The round's number.
        parent_digest: The adapter that the round starts from.
        seed: The seed of the draw.
        proposers: The proposers, in draw order.
        voters: The voters, in draw order.
    """
    return _context(
        ["uint256", "address", "uint64", "uint32", "bytes32", "bytes32", "address[]", "address[]"],
        [chain_id, rounds_contract, task, round_number, parent_digest, seed, proposers, voters],
    )


def committing_context(training: str, opened: Mapping[str, str]) -> str:
    """Return the 16-byte hash that votes carry in the Committing and Revealing phases.

    This *context* binds a vote to the round's draw and to the exact list of opened proposals.

    Args:
        training: The result of ``training_context``.
        opened: The adapter digest of each opened proposal, by node.
    """
    nodes = sort_addresses(opened)
    return _context(
        ["bytes16", "address[]", "bytes32[]"], [training, nodes, [opened[node] for node in nodes]]
    )


def attesting_context(committing: str, tallies: Sequence[ProposalTally]) -> str:
    """Return the 16-byte hash that attestations carry, which binds them to the result of the vote.

    Args:
        committing: The result of ``committing_context``.
        tallies: The result of ``tally``.
    """
    return _context(
        ["bytes16", "uint8[]", "int32[]"],
        [committing, [each.standing for each in tallies], [each.effect_micronats for each in tallies]],
    )


def _context(types: list[str], values: list[object]) -> str:
    return "0x" + keccak(abi_encode(types, values))[:16].hex()


# Tally
#
# Every threshold below counts the nodes that were drawn, never those whose messages arrived. A relay that
# drops messages can therefore keep a threshold from being reached, but cannot make the opposite one hold.
# The exceptions for two judges and three seats let two of three networks go on without the third.


def effect(scores: Iterable[int | None]) -> int:
    """Return a proposal's effect: the median of the scores that the voters gave it, in micronats.

    Of two middle scores it takes the one nearer to 0, or 0 if their signs differ.

    Args:
        scores: One score per judge, that is, per drawn voter other than the proposer. ``BROKEN_SCORE`` counts
            as the lowest score. ``UNAVAILABLE_SCORE`` and None (no reveal) count as 0, so withholding a score
            can only move the effect towards 0.

    Returns:
        The median, or 0 if there are fewer than two judges.
    """
    ordered = sorted(_as_number(score) if _is_given(score) else 0 for score in scores)
    if len(ordered) < 2:
        return 0
    lower, upper = ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2]
    return max(lower, min(upper, 0))


def tally(
    opened: Collection[str], voters: Collection[str], reveals: Reveals, tolerance_micronats: int
) -> tuple[ProposalTally, ...]:
    """Count the votes: decide each opened proposal's ``Standing``, such as accepted, and its median score.

    Only the drawn voters other than its proposer count. A proposal is accepted if at least half of them score
    it at ``-tolerance_micronats`` or above, and refused or broken if more than half score it lower. A tie
    between two judges accepts it only if one of them measured a gain, and otherwise refuses it. One of two
    decides alone if the other reveals nothing.

    Args:
        opened: The proposers that opened a proposal.
        voters: All drawn voters, including those that sent nothing.
        reveals: The scores that were revealed.
        tolerance_micronats: The largest loss increase that an accepted proposal may cause.

    Returns:
        One tally per proposal, ascending by node.
    """
    return tuple(
        ProposalTally(node, _standing(scores.values(), tolerance_micronats), effect(scores.values()))
        for node, scores in _scores_by_proposal(opened, voters, reveals).items()
    )


def _scores_by_proposal(
    opened: Collection[str], voters: Collection[str], reveals: Reveals
) -> dict[str, _Scores]:
    return {
        node: {
            voter: reveals[voter][index] if voter in reveals else None for voter in voters if voter != node
        }
        for index, node in enumerate(sort_addresses(opened))
    }


def _standing(scores: Collection[int | None], tolerance_micronats: int) -> Standing:
    # Otherwise, two of three networks could not go on without the third.
    if len(scores) == 2 and None in scores:
        scores = [score for score in scores if score is not None] or scores
    judges = len(scores)
    given = [score for score in scores if _is_given(score)]
    passed = sum(score >= -tolerance_micronats for score in given)
    broken = given.count(BROKEN_SCORE)
    missing = sum(score is None for score in scores)
    # Broken carries a fine, which a single judge must not be able to impose.
    if broken >= 2 and is_majority(broken, judges):
        return Standing.BROKEN
    if is_majority(len(given) - passed, judges):
        return Standing.REFUSED
    # One judge outvotes the other only if it measured a gain. Seeing no harm does not answer an objection.
    if judges == 2 and passed == 1 and max(given) <= 0:
        return Standing.REFUSED if len(given) == judges else Standing.UNSCORED
    if _is_at_least_half(passed, judges):
        return Standing.ACCEPTED
    return Standing.UNDECIDED if _is_at_least_half(passed + missing, judges) else Standing.UNSCORED


def _is_given(score: int | None) -> TypeGuard[int]:
    return score is not None and score != UNAVAILABLE_SCORE


def _as_number(score: int) -> int:
    """Map BROKEN to the lowest score."""
    return max(score, -SCORE_LIMIT_MICRONATS)


def _is_at_least_half(count: int, drawn: int) -> bool:
    return 2 * count >= drawn


def phase_after_tally(tallies: Collection[ProposalTally], num_proposers: int, num_seats: int) -> Phase:
    """Decide whether a round goes on to Attesting after the vote, or closes as Rejected or Aborted.

    It goes on if enough proposals were accepted, ``proposal_quorum`` were accepted or refused, and no result
    depends on an unrevealed vote. It is rejected if too many were refused for that, and otherwise aborted.

    Args:
        tallies: The tallies of the opened proposals.
        num_proposers: The number of drawn proposers, including those without a proposal.
        num_seats: The number of seats that they were drawn from.
    """
    accepted = sum(each.accepted for each in tallies)
    refused = sum(each.refused for each in tallies)
    # Up to half of the seats may be refused. Of two, that would let either make itself the whole model.
    min_accepted = 2 if num_seats == 2 else max(1, num_proposers - num_seats // 2)
    # Two of three networks decide as they would alone, so a missing third proposal cannot save the round.
    if (len(tallies) if num_seats == 3 else num_proposers) - refused < min_accepted:
        return Phase.REJECTED
    if any(each.standing is Standing.UNDECIDED for each in tallies):
        return Phase.ABORTED
    if accepted >= min_accepted and accepted + refused >= proposal_quorum(num_proposers, num_seats):
        return Phase.ATTESTING
    return Phase.ABORTED


def decide_outcome(attestations: Collection[tuple[str, int]], voters: int) -> tuple[Phase, str | None]:
    """Decide from the voters' attestations whether a round closes as Final, Rejected or Aborted.

    More than half of the drawn voters must attest the same aggregate. The round is final if at least half,
    and at least two, score it at 0 or above. It is rejected if too many score it lower for that, and
    otherwise aborted. Two of three voters decide as they would alone.

    Args:
        attestations: The aggregate's digest and its score in micronats, per voter that attested.
        voters: The number of drawn voters.

    Returns:
        The closing phase, and the aggregate's digest if that phase is Final.
    """
    if (digest := find_majority_digest([each for each, _ in attestations], voters)) is None:
        return Phase.ABORTED, None
    scores = [score for attested, score in attestations if attested == digest]
    against, min_in_favour = sum(score < 0 for score in scores), max(2, (voters + 1) // 2)
    if len(scores) - against >= min_in_favour:
        return Phase.FINAL, digest
    return Phase.REJECTED if voters == 3 or voters - against < min_in_favour else Phase.ABORTED, None


def find_majority_digest(digests: Iterable[str], voters: int) -> str | None:
    """Return the aggregate that more than half of the drawn voters attested, if any."""
    return next((each for each, count in Counter(digests).items() if is_majority(count, voters)), None)


def is_stagnant(
    attestations: Collection[tuple[str, int]], voters: int, min_improvement_micronats: int
) -> bool:
    """Return whether a final or rejected round counts towards early stopping.

    It does if more than half of the drawn voters attested the same aggregate with less than the minimum, so
    neither a minority, nor one of two, nor dropped attestations can stop a task.

    Args:
        attestations: The aggregate's digest and its score in micronats, per voter that attested.
        voters: The number of drawn voters.
        min_improvement_micronats: The lowest score that counts as an improvement.
    """
    below = [digest for digest, score in attestations if score < min_improvement_micronats]
    return find_majority_digest(below, voters) is not None


# Points and faults


@dataclass(frozen=True)
class Votes:
    """Everything that the points of a round follow from.

    Attributes:
        proposers: All drawn proposers.
        voters: All drawn voters.
        opened: The proposers that opened a proposal.
        reveals: The scores that were revealed.
        tolerance_micronats: The largest loss increase that an accepted proposal may cause.
        attested: The digest that each voter attested. Empty if the round was rejected before that.
        weights_percent: The pay weights of the nodes whose groups do not have the default.
    """

    proposers: Collection[str]
    voters: Collection[str]
    opened: Collection[str]
    reveals: Reveals
    tolerance_micronats: int
    attested: Mapping[str, str] = field(default_factory=dict)
    weights_percent: Mapping[str, int] = field(default_factory=dict)


def compute_points(votes: Votes) -> dict[str, int]:
    """Return each drawn node's points in a final or rejected round, in thousandths of a point.

    The proposers' shares of ``ROUND_POINTS`` follow their pay weights. A proposal that at least half of its
    judges passed earns its share, and one that a majority failed loses as much. A voter that does not reveal,
    reveals a blank ballot, or does not attest the majority's aggregate, loses one share, unless a missing
    proposal has cost it one.

    An unearned share goes to nobody, so what a node measures never changes its own points.
    """
    drawn = (*votes.proposers, *votes.voters)
    aggregate = find_majority_digest(votes.attested.values(), len(votes.voters))
    proposals = _scores_by_proposal(votes.opened, votes.voters, votes.reveals)
    skipped = _find_blank_ballots(proposals.values(), votes.tolerance_micronats) | {
        node for node in votes.voters if node not in votes.reveals or votes.attested.get(node) != aggregate
    }
    without_proposal = set(votes.proposers).difference(votes.opened)
    shares = dict.fromkeys(drawn, 0) | dict.fromkeys(skipped - without_proposal, -1)
    for node, scores in proposals.items():
        passed = sum(_is_given(score) and score >= -votes.tolerance_micronats for score in scores.values())
        # A tie of two judges may keep a proposal out of the model, but it still earns its share.
        if effect(scores.values()) < -votes.tolerance_micronats:
            shares[node] -= 1
        elif _is_at_least_half(passed, len(scores)):
            shares[node] += 1
    weights = {node: votes.weights_percent.get(node, DEFAULT_WEIGHT_PERCENT) for node in drawn}
    total = sum(weights[node] for node in votes.proposers)
    return {
        node: count * (ROUND_POINTS * min(weights[node], total) // total) for node, count in shares.items()
    }


def _find_blank_ballots(proposals: Collection[_Scores], tolerance_micronats: int) -> set[str]:
    """Return the judges that scored no proposal, although one that they judged was decided.

    One score is enough, or else a proposer could take a voter's pay by publishing its file late.
    """
    undecided = (Standing.UNSCORED, Standing.UNDECIDED)
    decided = [each for each in proposals if _standing(each.values(), tolerance_micronats) not in undecided]
    scoring = {judge for scores in proposals for judge, score in scores.items() if _is_given(score)}
    return {judge for scores in decided for judge in scores} - scoring


def find_faults(
    *,
    last_phase: Phase,
    proposers: Collection[str],
    voters: Collection[str],
    sealed: Collection[str],
    opened: Collection[str],
    committed: Collection[str],
    revealed: Collection[str],
    attested: Mapping[str, str],
    tallies: Iterable[ProposalTally],
    ended_early: Collection[Phase] = (),
) -> dict[str, Fault]:
    """Return each offending node's worst fault in a round: a missing message or a broken adapter.

    A missing message is a fault only if a majority of the expected messages arrived; otherwise the hub or the
    chain is assumed to have failed. Do not call this for a round aborted by a pause or an expiry, which has
    no faults.

    Args:
        last_phase: The phase at whose end the round closed.
        proposers: All drawn proposers.
        voters: All drawn voters.
        sealed: The proposers that submitted the hash of their proposal.
        opened: The proposers that then disclosed their proposal.
        committed: The voters that submitted the hash of their scores.
        revealed: The voters that then disclosed their scores.
        attested: The digest that each voter attested. Any but the majority's counts as missing.
        tallies: The vote's result for each proposal, if the round got that far.
        ended_early: The phases that the helper ended before their deadline. Missing one is no fault.
    """
    aggregate = find_majority_digest(attested.values(), len(voters))
    found: dict[str, Fault] = {}
    # A later row overrides an earlier one.
    for phase, expected, responded, fault in (
        (Phase.ATTESTING, voters, [node for node in attested if attested[node] == aggregate], Fault.SILENT),
        (Phase.TRAINING, proposers, sealed, Fault.SILENT),
        (Phase.OPENING, sealed, opened, Fault.SILENT),
        (Phase.COMMITTING, voters, committed, Fault.SILENT),
        (Phase.REVEALING, committed, revealed, Fault.UNREVEALED),
    ):
        if phase <= last_phase and phase not in ended_early and is_majority(len(responded), len(expected)):
            found |= {node: fault for node in expected if node not in responded}
    return found | {each.node: Fault.BROKEN for each in tallies if each.standing is Standing.BROKEN}


def build_results(earned: Mapping[str, int], faults: Mapping[str, Fault]) -> tuple[Result, ...]:
    """Merge a round's points and faults into one ``Result`` per node that has either, sorted by address."""
    nodes = sort_addresses({*faults, *(node for node, units in earned.items() if units)})
    return tuple(Result(node, earned.get(node, 0), faults.get(node, Fault.NONE)) for node in nodes)


# Payments, in base units of the treasury's token


def compute_fine(fault: Fault, collateral: int, held: int) -> int:
    """Return the fine for a fault.

    Args:
        fault: The node's fault.
        collateral: The full collateral, of which the fine is a fixed share.
        held: The node's remaining collateral, which caps the fine.
    """
    return min(held, collateral * FINE_BPS[fault] // BASIS_POINTS)


def compute_payout(funded: int, rounds: int, balance: int) -> int:
    """Return the part of a task's funds that a group (the nodes of one owner) has earned, rounded down.

    Args:
        funded: The total that funders paid in for the task.
        rounds: The number of rounds in the task's terms or, after an early stop, of those that were played.
        balance: The group's balance, in thousandths of a point. A negative balance pays nothing.
    """
    return funded * max(0, balance) // (rounds * ROUND_POINTS)


def compute_refund(funded: int, rounds: int, earned: int, part: int) -> int:
    """Return a funder's share of the task's funds that no node has earned, rounded down.

    Args:
        funded: The total that funders paid in for the task.
        rounds: The number of rounds in the task's terms or, after an early stop, of those that were played.
        earned: The sum of all positive balances, in thousandths of a point.
        part: The amount that this funder contributed.
    """
    return (funded - compute_payout(funded, rounds, earned)) * part // funded if funded else 0
