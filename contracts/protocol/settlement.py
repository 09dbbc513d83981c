"""Seats, draw, contexts, tally, points, faults and payout: the reference that the Solidity is tested against.

Pure functions over integers and text; nothing reads a chain. Every division rounds towards zero. Every order
is ascending by node address unless it says "draw order". Scores and effects are micronats, points are units
(a million a round). Within one call the same node must be spelled the same way.

The rules, with their reasons, are in docs/protocol.md.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property
from itertools import combinations
from typing import TypeGuard

from eth_utils.crypto import keccak

from contracts.aggregation.spec import AggregationRule, get_weighting
from contracts.protocol.codec import abi_encode
from contracts.protocol.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.protocol.phase import Phase

ROUND_POINTS = 1_000_000
"""Units at stake in a final round; what nobody earns is not credited."""
PROPOSERS_POINTS = 600_000
VOTERS_POINTS = ROUND_POINTS - PROPOSERS_POINTS
MIN_VOTERS_FOR_RANKING = 4
"""With fewer voters, a voter's ranking would be compared with the word of a single rival."""
UNITS_PER_POINT = 1_000
"""People are shown points; the chain and the API count units."""
BASIS_POINTS = 10_000
ABORTS_UNTIL_PAUSE = 4
"""So many aborted rounds in a row pause a task."""
NO_CONTEXT = "0x" + "00" * 16
"""The context of a round whose draw has not happened."""


class Standing(IntEnum):
    """What the votes say of a proposal, numbered as in Solidity."""

    NONE = 0
    UNSCORED = 1
    """Too many judges could not score it. It is left out, like a proposal that never arrived."""
    REFUSED = 2
    ACCEPTED = 3
    BROKEN = 4
    UNDECIDED = 5
    """The missing reveals could still accept it, so the round cannot go on."""


class Fault(IntEnum):
    """What a drawn node owed a round and did not give, from light to grave, numbered as in Solidity."""

    NONE = 0
    SILENT = 1
    UNREVEALED = 2
    BROKEN = 3


FINE_BPS: Mapping[Fault, int] = {Fault.NONE: 0, Fault.SILENT: 100, Fault.UNREVEALED: 500, Fault.BROKEN: 2_000}
"""Of the full collateral, where there is one."""


@dataclass(frozen=True)
class ProposalTally:
    """What the votes say of one proposal."""

    node: str
    standing: Standing
    effect_micronats: int

    @property
    def accepted(self) -> bool:
        """Whether it goes into the aggregate."""
        return self.standing is Standing.ACCEPTED

    @property
    def refused(self) -> bool:
        """Whether more than half of its judges found it harmful or broken."""
        return self.standing in (Standing.REFUSED, Standing.BROKEN)


@dataclass(frozen=True)
class Result:
    """What a closed round gave a node; Solidity's ``ResultView``."""

    node: str
    points: int
    fault: Fault


Reveals = Mapping[str, Sequence[int]]
"""Voter → revealed scores, in the proposals' order. A voter that did not reveal is not in it."""
_Scores = Mapping[str, int | None]
"""One proposal's scores by judge, for every drawn judge; None if the judge did not reveal."""


def sort_addresses(nodes: Iterable[str]) -> tuple[str, ...]:
    """Nodes in the order of their addresses."""
    return tuple(sorted(nodes, key=lambda node: int(node, 16)))


def is_majority(responded: int, expected: int) -> bool:
    """Whether more than half answered."""
    return 2 * responded > expected


# Request and draw


def assign_seats(groups: Mapping[str, int], round_number: int) -> tuple[str, ...]:
    """One node per group, of the eligible nodes with their groups: sisters take the seat in turn."""
    nodes_by_group: dict[int, list[str]] = {}
    for node in sort_addresses(groups):
        nodes_by_group.setdefault(groups[node], []).append(node)
    return sort_addresses(nodes[round_number % len(nodes)] for nodes in nodes_by_group.values())


def draw(
    seed: str, seated: Iterable[str], balances: Mapping[str, int], proposers: int, voters: int
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Proposers and voters in draw order; ``balances`` are by node, its group's points at the request.

    The seats are shuffled once. The first propose, those below zero last of all. The others vote first.
    """
    order = list(sort_addresses(seated))
    for i in range(len(order)):
        j = i + int.from_bytes(keccak(abi_encode(["bytes32", "uint256"], [seed, i]))) % (len(order) - i)
        order[i], order[j] = order[j], order[i]
    chosen = sorted(order, key=lambda node: balances.get(node, 0) < 0)[:proposers]
    others = [node for node in order if node not in chosen]
    return tuple(chosen), (*others, *chosen)[:voters]


# Contexts: 128 bits that bind a signature to everything the last phase fixed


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
    """The context of Training and Opening; proposers and voters in draw order."""
    return _context(
        ["uint256", "address", "uint64", "uint32", "bytes32", "bytes32", "address[]", "address[]"],
        [chain_id, rounds_contract, task, round_number, parent_digest, seed, proposers, voters],
    )


def committing_context(training: str, opened: Mapping[str, str]) -> str:
    """The context of Committing and Revealing; ``opened`` has the adapters' digests by node."""
    nodes = sort_addresses(opened)
    return _context(
        ["bytes16", "address[]", "bytes32[]"], [training, nodes, [opened[node] for node in nodes]]
    )


def attesting_context(committing: str, tallies: Sequence[ProposalTally]) -> str:
    """The context once the votes are counted."""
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


def effect(scores: Iterable[int | None]) -> int:
    """Return the median of a proposal's scores, in micronats.

    Of two middle scores it takes the one nearer to 0, or 0 if their signs differ.

    Args:
        scores: One score per drawn judge. BROKEN counts as the lowest score. UNAVAILABLE and None (no
            reveal) count as 0, so withholding a score can only move the effect towards 0.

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
    """Compute the standing and the effect of each opened proposal.

    Args:
        opened: The proposers that opened a proposal.
        voters: All drawn voters, including those that sent nothing.
        reveals: The scores that were revealed.
        tolerance_micronats: The harm that an accepted proposal may do.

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


def phase_after_tally(tallies: Collection[ProposalTally], num_proposers: int) -> Phase:
    """Decide whether a tallied round goes on to Attesting, or closes as Rejected or Aborted.

    Args:
        tallies: The tallies of the opened proposals.
        num_proposers: The number of drawn proposers, including those without a proposal.
    """
    accepted = sum(each.accepted for each in tallies)
    refused = sum(each.refused for each in tallies)
    if is_majority(refused, num_proposers):
        return Phase.REJECTED
    if any(each.standing is Standing.UNDECIDED for each in tallies):
        return Phase.ABORTED
    if _is_at_least_half(accepted, num_proposers) and is_majority(accepted + refused, num_proposers):
        return Phase.ATTESTING
    return Phase.ABORTED


def aggregation_weights(effects_micronats: Sequence[int], rule: AggregationRule) -> tuple[int, ...]:
    """What each accepted proposal weighs in the aggregate, from the effects of all of them, in their order.

    Equal, or in proportion to the positive effect where the rule says so; none positive: equal.
    """
    positive = tuple(max(0, each) for each in effects_micronats)
    if get_weighting(rule) == "equal" or not any(positive):
        return tuple(1 for _ in effects_micronats)
    return positive


def decide_outcome(attestations: Collection[tuple[str, int]], voters: int) -> tuple[Phase, str | None]:
    """Decide how Attesting ends.

    Args:
        attestations: The aggregate's digest and its score in micronats, per voter that attested.
        voters: The number of drawn voters.

    Returns:
        The closing phase, and the aggregate's digest if that phase is Final.
    """
    for digest in {digest for digest, _ in attestations}:
        scores = [score for attested, score in attestations if attested == digest]
        in_favour = sum(score >= 0 for score in scores)
        if is_majority(len(scores), voters) and _is_at_least_half(in_favour, voters):
            return Phase.FINAL, digest
        if is_majority(len(scores) - in_favour, voters):
            return Phase.REJECTED, None
    return Phase.ABORTED, None


# Points and faults


@dataclass(frozen=True)
class Votes:
    """Everything that the points of a round follow from.

    Attributes:
        proposers: All drawn proposers.
        voters: All drawn voters.
        opened: The proposers that opened a proposal.
        reveals: The scores that were revealed.
        tolerance_micronats: The harm that an accepted proposal may do.
    """

    proposers: Collection[str]
    voters: Collection[str]
    opened: Collection[str]
    reveals: Reveals
    tolerance_micronats: int

    @cached_property
    def scores(self) -> Mapping[str, _Scores]:
        """The judges' scores, by proposer."""
        return _scores_by_proposal(self.opened, self.voters, self.reveals)

    @cached_property
    def decided(self) -> tuple[ProposalTally, ...]:
        """The tallies of the proposals that were accepted or refused."""
        tallies = tally(self.opened, self.voters, self.reveals, self.tolerance_micronats)
        return tuple(each for each in tallies if each.accepted or each.refused)

    def effect_with(self, proposer: str, node: str, score: int) -> int:
        """Return a proposal's effect with the judge ``node``'s score replaced; 0 if it was not opened."""
        scores = self.scores.get(proposer, {})
        return effect(score if judge == node else given for judge, given in scores.items())


def compute_points(votes: Votes) -> dict[str, int]:
    """Return the units that a Final round credits to each drawn node.

    The positive ones add up to at most ``ROUND_POINTS``. Only a refused proposal loses points.
    """
    proposing, voting = proposer_points(votes), voter_points(votes)
    return {node: proposing.get(node, 0) + voting.get(node, 0) for node in (*votes.proposers, *votes.voters)}


def proposer_points(votes: Votes) -> dict[str, int]:
    """Share the proposers' points in proportion to each proposal's margin above the refusal threshold.

    Leave-one-out effects of equally good proposals are noise around 0. Measured from the threshold instead of
    from 0, that noise is small beside the margin.

    Returns:
        Units by proposer, for the proposals that were accepted or refused.
    """
    return {proposal.node: _proposer_share(votes, proposal) for proposal in votes.decided}


def _proposer_share(votes: Votes, proposal: ProposalTally) -> int:
    margin = votes.tolerance_micronats + proposal.effect_micronats
    if proposal.refused:
        # With a single judge the effect is 0, which must not earn a refused proposal anything.
        margin = min(margin, 0)
    if margin == 0:
        return 0
    # A rival counts as if this proposer had given it the top score, so voting it down gains nothing. A
    # rival without a proposal counts with an effect of 0, so its share does not go to the others.
    rivals = sum(
        max(0, votes.tolerance_micronats + votes.effect_with(rival, proposal.node, SCORE_LIMIT_MICRONATS))
        for rival in votes.proposers
        if rival != proposal.node
    )
    share = PROPOSERS_POINTS * abs(margin) // (abs(margin) + rivals)
    return share if margin > 0 else -share


def voter_points(votes: Votes) -> dict[str, int]:
    """Scale each voter's equal share by how well its verdicts and its ranking agree with the other judges'.

    Returns:
        Units by voter, never negative, for the voters that revealed.
    """
    return {voter: _voter_share(votes, voter) for voter in votes.reveals}


def _voter_share(votes: Votes, voter: str) -> int:
    judged = {each.node: each for each in votes.decided if each.node != voter}
    if not judged:
        return 0
    given = {node: _as_number(score) for node in judged if _is_given(score := votes.scores[node][voter])}
    agreed = sum((given[node] >= -votes.tolerance_micronats) == judged[node].accepted for node in given)

    # Each pair of proposals weighs as much as the other judges found them apart. Both sums start from a
    # quarter of the tolerance, so that ranking proposals wrongly costs little where they differ by noise.
    reference = {node: votes.effect_with(node, voter, 0) for node in judged}
    ranked_right = total = votes.tolerance_micronats // 4
    for worse, better in combinations(sorted(judged, key=reference.__getitem__), 2):
        gap = reference[better] - reference[worse]
        total += gap
        if worse in given and better in given and given[better] > given[worse]:
            ranked_right += gap
    if len(votes.voters) < MIN_VOTERS_FOR_RANKING or total == 0:
        ranked_right = total = 1

    full_share = VOTERS_POINTS // len(votes.voters)
    return full_share * agreed * ranked_right // (len(judged) * total)


def find_faults(
    *,
    last_phase: Phase,
    proposers: Collection[str],
    voters: Collection[str],
    sealed: Collection[str],
    opened: Collection[str],
    committed: Collection[str],
    revealed: Collection[str],
    tallies: Iterable[ProposalTally],
) -> dict[str, Fault]:
    """The gravest fault of each node that has one, in a round that closed at the end of ``last_phase``.

    Where half or more of those asked were silent, it was the hub or the chain, and nobody owes. A round that
    a pause or an expiry aborts has no faults, and this is not asked.
    """
    found: dict[str, Fault] = {}
    for phase, expected, responded, fault in (
        (Phase.TRAINING, proposers, sealed, Fault.SILENT),
        (Phase.OPENING, sealed, opened, Fault.SILENT),
        (Phase.COMMITTING, voters, committed, Fault.SILENT),
        (Phase.REVEALING, committed, revealed, Fault.UNREVEALED),
    ):
        if phase <= last_phase and is_majority(len(responded), len(expected)):
            found |= {node: fault for node in expected if node not in responded}
    return found | {each.node: Fault.BROKEN for each in tallies if each.standing is Standing.BROKEN}


def build_results(earned: Mapping[str, int], faults: Mapping[str, Fault]) -> tuple[Result, ...]:
    """Points and faults as the chain states them: only of nodes that have either."""
    nodes = sort_addresses({*faults, *(node for node, units in earned.items() if units)})
    return tuple(Result(node, earned.get(node, 0), faults.get(node, Fault.NONE)) for node in nodes)


# Money, in base units of the treasury's token


def compute_fine(fault: Fault, collateral: int, held: int) -> int:
    """What a fault costs a node that has ``held`` left of the full ``collateral``."""
    return min(held, collateral * FINE_BPS[fault] // BASIS_POINTS)


def compute_payout(funded: int, rounds: int, balance: int) -> int:
    """What a group's points of a task are worth."""
    return funded * max(0, balance) // (rounds * ROUND_POINTS)


def compute_refund(funded: int, rounds: int, earned: int, part: int) -> int:
    """What a funder of ``part`` gets back; ``earned`` is the sum of the balances above 0."""
    return (funded - compute_payout(funded, rounds, earned)) * part // funded if funded else 0
