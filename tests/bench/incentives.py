"""Simulates what honest and dishonest networks earn, with the protocol's own tally and points.

The networks hold random shards of one synthetic data set and train a softmax classifier with SGD, under the
default terms. They score each other on their own held-out examples, as nodes do. One of them follows a
strategy, and its income is compared with what it earns by honest work on the same data.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache

import numpy as np
from numpy.typing import NDArray

from contracts.protocol import settlement
from contracts.protocol.phase import Phase
from contracts.protocol.terms import DEFAULT_TERMS
from contracts.task.tags import get_tags
from tests.bench import _work_evidence
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.protocol_examples import address, terms_with
from tier_global.rounds.scoring import improvement_micronats

SIZES = (2, 4) if TINY else (2, 3, 4, 8, 16, 32)
SEEDS = (1,) if TINY else (101, 102, 103)
TERMS = terms_with(**DEFAULT_TERMS)
DEVIATOR = address(1)
MAX_PAY_RATIO = 1.5
LONG_ROUNDS = 40
"""Enough for the model to converge, so that honest voters object and the task stops early."""
FEATURES, CLASSES = 20, 5
TRAIN_EXAMPLES, HELDOUT_EXAMPLES = 2_000, 200
STEPS, BATCH_SIZE, LEARNING_RATE = 10, 96, 0.3

Weights = NDArray[np.float64]
"""Shape (FEATURES, CLASSES)."""


@dataclass(frozen=True)
class Strategy:
    """How a network turns its honest update, scores and attestation into what it sends."""

    propose: Callable[[Weights, np.random.Generator], Weights] = lambda update, _: update
    vote: Callable[[list[int], np.random.Generator], list[int] | None] = lambda scores, _: scores
    attest: Callable[[int], int] = lambda score: score


def _poison(update: Weights, _: np.random.Generator) -> Weights:
    return -5 * update


HONEST = Strategy()
ALWAYS_A_GAIN = Strategy(attest=lambda score: max(score, 10 * TERMS.min_improvement_micronats))
DEVIATIONS = {
    "free_riding": Strategy(propose=lambda update, random: random.normal(0, 1e-4, update.shape)),
    "constant_votes": Strategy(vote=lambda scores, _: [0] * len(scores)),
    "random_votes": Strategy(
        vote=lambda scores, random: random.integers(-3_000, 13_000, len(scores)).tolist()
    ),
    "voting_rivals_down": Strategy(vote=lambda scores, _: [score - 7_000_000 for score in scores]),
    "withheld_reveal": Strategy(vote=lambda *_: None),
    "poison": Strategy(propose=_poison),
    # The poisoner sees the other reveals, and keeps its own back.
    "hidden_poison": Strategy(propose=_poison, vote=lambda *_: None),
}
MAX_SHARES = {"voting_rivals_down": 1.0, "withheld_reveal": 0.0, "poison": 0.0, "hidden_poison": 0.0}
"""The other deviations only save work. Points cannot detect that, so their rows have no target."""


@dataclass(frozen=True)
class Shard:
    """Examples of one network: ``inputs`` of shape (examples, FEATURES), and their class indices."""

    inputs: NDArray[np.float64]
    labels: NDArray[np.int64]

    @classmethod
    def sample(cls, centres: Weights, size: int, random: np.random.Generator) -> "Shard":
        labels = random.integers(CLASSES, size=size)
        return cls(centres.T[labels] + random.normal(size=(size, FEATURES)), labels)

    def loss_nats(self, weights: Weights) -> float:
        return -float(_log_softmax(self.inputs @ weights)[np.arange(len(self.labels)), self.labels].mean())

    def train(self, parent: Weights, random: np.random.Generator) -> Weights:
        """Return the update after a round of SGD."""
        weights = parent.copy()
        for batch in random.integers(len(self.labels), size=(STEPS, BATCH_SIZE)):
            errors = np.exp(_log_softmax(self.inputs[batch] @ weights)) - np.eye(CLASSES)[self.labels[batch]]
            weights -= LEARNING_RATE * self.inputs[batch].T @ errors / BATCH_SIZE
        return weights - parent


def _log_softmax(logits: NDArray[np.float64]) -> NDArray[np.float64]:
    result: NDArray[np.float64] = logits - np.logaddexp.reduce(logits, axis=1, keepdims=True)
    return result


@dataclass
class TaskResult:
    """What one simulated task paid."""

    income: int = 0
    """The deviating network's, in units of points."""
    paid_rounds: int = 0
    objections: int = 0
    """The rounds in which the deviating network measured no improvement."""
    pay_ratios: list[float] = field(default_factory=list)
    """Per played round: the highest pay of a drawn proposer, divided by the lowest."""


@cache
def simulate(strategy: Strategy, networks: int, seed: int, rounds: int = TERMS.rounds) -> TaskResult:
    """Play one task. Data, batches and draws are the same for every strategy."""
    nodes = [address(number) for number in range(1, networks + 1)]
    random, strategy_random = np.random.default_rng(seed).spawn(2)
    centres = random.normal(0, 0.4, (FEATURES, CLASSES))
    train = {node: Shard.sample(centres, TRAIN_EXAMPLES, random) for node in nodes}
    heldout = {node: Shard.sample(centres, HELDOUT_EXAMPLES, random) for node in nodes}
    parent, result, stagnant_rounds = np.zeros((FEATURES, CLASSES)), TaskResult(paid_rounds=rounds), 0
    for number in range(rounds):
        proposers, voters = settlement.draw(
            f"0x{seed:032x}{number:032x}", nodes, TERMS.proposers, TERMS.voters
        )
        updates = {node: train[node].train(parent, random) for node in settlement.sort_addresses(proposers)}
        if DEVIATOR in updates:
            updates[DEVIATOR] = strategy.propose(updates[DEVIATOR], strategy_random)
        steps = [get_tags("tabular-classification").score_step * update for update in updates.values()]
        reveals = {node: _score(heldout[node], parent, steps) for node in voters}
        if (sent := strategy.vote(reveals.pop(DEVIATOR), strategy_random)) is not None:
            reveals[DEVIATOR] = sent
        votes = settlement.Votes(proposers, voters, proposers, reveals, TERMS.tolerance_micronats)
        parent, is_stagnant = _settle(parent, updates, votes, heldout, strategy, result)
        stagnant_rounds = stagnant_rounds + 1 if is_stagnant else 0
        if TERMS.stops_early(stagnant_rounds):
            result.paid_rounds = number + 1
            break
    return result


def _score(heldout: Shard, parent: Weights, steps: Sequence[Weights]) -> list[int]:
    before_nats = heldout.loss_nats(parent)
    return [improvement_micronats(before_nats, heldout.loss_nats(parent + step)) for step in steps]


def _settle(
    parent: Weights,
    updates: Mapping[str, Weights],
    votes: settlement.Votes,
    heldout: Mapping[str, Shard],
    strategy: Strategy,
    result: TaskResult,
) -> tuple[Weights, bool]:
    """Tally, attest and pay one round; return the next parent, and whether the round brought no progress."""
    tallies = settlement.tally(votes.opened, votes.voters, votes.reveals, votes.tolerance_micronats)
    phase = settlement.phase_after_tally(tallies, len(updates), len(heldout))
    step, attested = np.zeros_like(parent), []
    if phase is Phase.ATTESTING:
        step = np.mean([updates[each.node] for each in tallies if each.accepted], axis=0)
        scores = {node: _score(heldout[node], parent, [step])[0] for node in votes.voters}
        result.objections += scores[DEVIATOR] < TERMS.min_improvement_micronats
        scores[DEVIATOR] = strategy.attest(scores[DEVIATOR])
        attested = [("model", score) for score in scores.values()]
        phase, _ = settlement.decide_outcome(attested, len(attested))
    if phase is not Phase.ABORTED:
        points = settlement.compute_points(votes)
        result.income += points[DEVIATOR]
        pay = [points[node] for node in updates]
        result.pay_ratios.append(max(pay) / max(1, min(pay)))
    is_stagnant = settlement.is_stagnant(attested, len(votes.voters), TERMS.min_improvement_micronats)
    return parent + step if phase is Phase.FINAL else parent, is_stagnant


PARTS = {"evidence": _work_evidence.run}


def run() -> Iterator[Row]:
    """Yield the rows of ``incentives``."""
    yield from measure(SIZES, SEEDS)
    yield from _work_evidence.run()


def measure(sizes: Sequence[int], seeds: Sequence[int]) -> Iterator[Row]:
    """Yield each row with its worst value among these numbers of networks."""
    ratios = [ratio for size in sizes for seed in seeds for ratio in simulate(HONEST, size, seed).pay_ratios]
    how = f"highest to lowest pay of a drawn proposer, worst of {len(ratios)} honest rounds"
    yield Row.at_most("incentives.equal_work", max(ratios), "x", MAX_PAY_RATIO, how)
    for name, strategy in DEVIATIONS.items():
        shares = {
            size: _sum_income(strategy, size, seeds) / _sum_income(HONEST, size, seeds) for size in sizes
        }
        by_size = ", ".join(f"{share:.2f} of {size}" for size, share in shares.items())
        how = f"share of honest income in {len(seeds)} tasks, highest of: {by_size} networks"
        worst, target = round(max(shares.values()), 4), MAX_SHARES.get(name)
        yield Row(f"incentives.{name}", worst, "x", target, target is None or worst <= target, how)
    shares = {
        size: _sum_income(HONEST, size, seeds, LONG_ROUNDS)
        / _sum_income(ALWAYS_A_GAIN, size, seeds, LONG_ROUNDS)
        for size in sizes
    }
    objections = sum(simulate(HONEST, size, seed, LONG_ROUNDS).objections for size in sizes for seed in seeds)
    by_size = ", ".join(f"{share:.2f} of {size}" for size, share in shares.items())
    how = (
        f"pay with {objections} truthful objections ÷ always attesting a gain, lowest of: {by_size} networks"
    )
    yield Row.at_least("incentives.honest_objection", round(min(shares.values()), 4), "x", 1, how)


def _sum_income(strategy: Strategy, networks: int, seeds: Sequence[int], rounds: int = TERMS.rounds) -> float:
    """Return the deviating network's parts of the tasks' pools, which are negative for a debt."""
    results = (simulate(strategy, networks, seed, rounds) for seed in seeds)
    return sum(each.income / (each.paid_rounds * settlement.ROUND_POINTS) for each in results)
