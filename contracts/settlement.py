"""Seats, draw, contexts, tally, points, faults and payout: the reference that the Solidity is tested against.

Pure functions over integers and text; nothing reads a chain. Every division rounds towards zero. Every order
is ascending by node address unless it says "draw order". Scores and effects are micronats, points are units
(a million a round). Within one call the same node must be spelled the same way.

The rules, with their reasons, are in docs/protocol.md.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum

from eth_utils.crypto import keccak

from contracts.aggregation.spec import AggregationRule, weights_of
from contracts.codec import encoded
from contracts.messages import BROKEN_SCORE, SCORE_LIMIT_MICRONATS, UNAVAILABLE_SCORE
from contracts.phase import Phase

ROUND_POINTS = 1_000_000
"""Units at stake in a final round; what nobody earns is not credited."""
PROPOSERS_POINTS = 600_000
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
    REFUSED = 2
    ACCEPTED = 3
    BROKEN = 4
    FORFEITED = 5
    """Its proposer was to vote too, and did not reveal."""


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


@dataclass(frozen=True)
class Result:
    """What a closed round gave a node; Solidity's ``ResultView``."""

    node: str
    points: int
    fault: Fault


Reveals = Mapping[str, Sequence[int]]
"""Voter → revealed scores, in the proposals' order. A voter that did not reveal is not in it."""
_Given = Mapping[str, Mapping[str, int]]
"""Proposer → voter → score, of the scores that count."""


def ascending(nodes: Iterable[str]) -> tuple[str, ...]:
    """Nodes in the order of their addresses."""
    return tuple(sorted(nodes, key=lambda node: int(node, 16)))


def is_majority(answered: int, asked: int) -> bool:
    """Whether more than half answered."""
    return 2 * answered > asked


# Request and draw


def seats(groups: Mapping[str, int], round_number: int) -> tuple[str, ...]:
    """One node per group, of the eligible nodes with their groups: sisters take the seat in turn."""
    sisters: dict[int, list[str]] = {}
    for node in ascending(groups):
        sisters.setdefault(groups[node], []).append(node)
    return ascending(nodes[round_number % len(nodes)] for nodes in sisters.values())


def draw(
    seed: str, seated: Iterable[str], balances: Mapping[str, int], proposers: int, voters: int
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Proposers and voters in draw order; ``balances`` are by node, its group's points at the request.

    The seats are shuffled once. The first propose, those below zero last of all. The others vote first.
    """
    order = list(ascending(seated))
    for i in range(len(order)):
        j = i + int.from_bytes(keccak(encoded(["bytes32", "uint256"], [seed, i]))) % (len(order) - i)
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
    nodes = ascending(opened)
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
    return "0x" + keccak(encoded(types, values))[:16].hex()


# Tally


def effect(scores: Iterable[int]) -> int:
    """The median; of an even number, whatever lies nearest to 0 from one middle score to the other.

    0 for fewer than two scores. BROKEN counts as the lowest score.
    """
    ordered = sorted(max(score, -SCORE_LIMIT_MICRONATS) for score in scores)
    if len(ordered) < 2:
        return 0
    lower, upper = ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2]
    return max(lower, min(upper, 0))


def tally(
    opened: Collection[str], voters: Collection[str], reveals: Reveals, tolerance_micronats: int
) -> tuple[ProposalTally, ...]:
    """What the scores say of each opened proposal; ``voters`` are all that were drawn."""
    given = _given(opened, voters, reveals)
    tallies = []
    for node in ascending(opened):
        scores = list(given.get(node, {}).values())
        judges = len(voters) - (node in voters)
        standing = _standing(scores, judges, tolerance_micronats) if node in given else Standing.FORFEITED
        tallies.append(ProposalTally(node, standing, effect(scores)))
    return tuple(tallies)


def _given(opened: Collection[str], voters: Collection[str], reveals: Reveals) -> _Given:
    return {
        node: {
            voter: scores[place]
            for voter, scores in reveals.items()
            if voter != node and scores[place] != UNAVAILABLE_SCORE
        }
        for place, node in enumerate(ascending(opened))
        if node in reveals or node not in voters
    }


def _standing(scores: Sequence[int], judges: int, tolerance_micronats: int) -> Standing:
    if len(scores) > 1 and set(scores) == {BROKEN_SCORE}:
        return Standing.BROKEN
    if not is_majority(len(scores), judges):
        return Standing.UNSCORED
    # Of two seats each has one judge: its word decides, but it is no effect and earns no points.
    decisive = scores[0] if judges == 1 else effect(scores)
    return Standing.ACCEPTED if decisive >= -tolerance_micronats else Standing.REFUSED


def phase_after_tally(tallies: Iterable[ProposalTally]) -> Phase:
    """Attesting if something is accepted; else Rejected, unless one is unscored or all are forfeited."""
    standings = {each.standing for each in tallies}
    if Standing.ACCEPTED in standings:
        return Phase.ATTESTING
    is_undecided = Standing.UNSCORED in standings or standings <= {Standing.FORFEITED}
    return Phase.ABORTED if is_undecided else Phase.REJECTED


def aggregation_weights(effects_micronats: Sequence[int], rule: AggregationRule) -> tuple[int, ...]:
    """What each accepted proposal weighs in the aggregate, from the effects of all of them, in their order.

    Equal, or in proportion to the positive effect where the rule says so; none positive: equal.
    """
    positive = tuple(max(0, each) for each in effects_micronats)
    if weights_of(rule) == "equal" or not any(positive):
        return tuple(1 for _ in effects_micronats)
    return positive


def outcome(attestations: Collection[tuple[str, int]], voters: int) -> tuple[Phase, str | None]:
    """How Attesting ends, and the aggregate if it is final; an attestation is a digest and a score."""
    for digest in {digest for digest, _ in attestations}:
        scores = [score for attested, score in attestations if attested == digest]
        if is_majority(len(scores), voters):
            return (Phase.FINAL, digest) if effect(scores) >= 0 else (Phase.REJECTED, None)
    return Phase.ABORTED, None


# Points and faults


def points(opened: Collection[str], voters: Collection[str], reveals: Reveals) -> dict[str, int]:
    """What a final round credits, by node, and takes where it is negative."""
    given = _given(opened, voters, reveals)
    earned = {node: _for_proposing(given, node, is_voter=node in voters) for node in given}
    share = (ROUND_POINTS - PROPOSERS_POINTS) // len(voters)
    for node in voters:
        earned[node] = earned.get(node, 0) + share * _ranking(given, node)
    return earned


def _effect_if_praised(scores: Mapping[str, int], by: str) -> int:
    """The effect if this voter had given the highest score, whatever it said, UNAVAILABLE included."""
    return effect({**scores, by: SCORE_LIMIT_MICRONATS}.values())


def _for_proposing(given: _Given, node: str, *, is_voter: bool) -> int:
    own = effect(given[node].values())
    if own == 0:
        return 0
    rivals = sum(
        max(0, _effect_if_praised(scores, node) if is_voter else effect(scores.values()))
        for rival, scores in given.items()
        if rival != node
    )
    return _sign(own) * (PROPOSERS_POINTS * abs(own) // (abs(own) + rivals))


def _ranking(given: _Given, voter: str) -> int:
    """1 if it scored what the others found best above what they found worst, −1 for the reverse, else 0."""
    judged = [scores for scores in given.values() if voter in scores]
    if not judged:
        return 0
    effects = [_effect_if_praised(scores, voter) for scores in judged]
    best, worst = judged[effects.index(max(effects))], judged[effects.index(min(effects))]
    return _sign(best[voter] - worst[voter])


def _sign(number: int) -> int:
    return (number > 0) - (number < 0)


def faults(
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
    for phase, asked, answered, fault in (
        (Phase.TRAINING, proposers, sealed, Fault.SILENT),
        (Phase.OPENING, sealed, opened, Fault.SILENT),
        (Phase.COMMITTING, voters, committed, Fault.SILENT),
        (Phase.REVEALING, committed, revealed, Fault.UNREVEALED),
    ):
        if phase <= last_phase and is_majority(len(answered), len(asked)):
            found |= {node: fault for node in asked if node not in answered}
    return found | {each.node: Fault.BROKEN for each in tallies if each.standing is Standing.BROKEN}


def results(earned: Mapping[str, int], owed: Mapping[str, Fault]) -> tuple[Result, ...]:
    """Points and faults as the chain states them: only of nodes that have either."""
    nodes = ascending({*owed, *(node for node, units in earned.items() if units)})
    return tuple(Result(node, earned.get(node, 0), owed.get(node, Fault.NONE)) for node in nodes)


# Money, in base units of the treasury's token


def fine(fault: Fault, collateral: int, held: int) -> int:
    """What a fault costs a node that has ``held`` left of the full ``collateral``."""
    return min(held, collateral * FINE_BPS[fault] // BASIS_POINTS)


def payout(funded: int, rounds: int, balance: int) -> int:
    """What a group's points of a task are worth."""
    return funded * max(0, balance) // (rounds * ROUND_POINTS)


def refund(funded: int, rounds: int, earned: int, part: int) -> int:
    """What a funder of ``part`` gets back; ``earned`` is the sum of the balances above 0."""
    return (funded - payout(funded, rounds, earned)) * part // funded if funded else 0
