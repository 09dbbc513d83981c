"""Simulates what honest and dishonest networks earn, with the protocol's own tally and points.

Four networks hold random shards of one synthetic data set and train a softmax classifier with SGD. They score
each other by leave-one-out losses on their own held-out examples, as nodes do. One of them follows a
strategy, and its income is compared with what it earns by honest work on the same data.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from statistics import fmean
from typing import cast

import numpy as np
from numpy.typing import NDArray

from contracts.protocol import settlement
from contracts.protocol.phase import Phase
from contracts.protocol.terms import DEFAULT_TERMS
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.support.protocol_examples import address
from tier_global.rounds.scoring import improvement_micronats

NODES = tuple(address(number) for number in range(1, 5))
DEVIATOR, RIVAL = NODES[:2]
TOLERANCE_MICRONATS = cast("int", DEFAULT_TERMS["tolerance_micronats"])
MAX_PAY_RATIO = 1.5
SEEDS = range(2 if TINY else 30)
ROUNDS = 3
FEATURES, CLASSES = 20, 5
# Sized so that honest effects spread about as widely as those of four networks with random shards of real
# text did: from -0.003 to +0.013 nats.
TRAIN_EXAMPLES, HELDOUT_EXAMPLES = 2_000, 200
STEPS, BATCH_SIZE, LEARNING_RATE = 10, 96, 0.3

Weights = NDArray[np.float64]
"""Shape (FEATURES, CLASSES)."""


@dataclass(frozen=True)
class Strategy:
    """How a network turns its honest update and its honest scores into what it sends."""

    propose: Callable[[Weights, np.random.Generator], Weights] = lambda update, _: update
    vote: Callable[[list[int], np.random.Generator], list[int] | None] = lambda scores, _: scores


def _poison(update: Weights, _: np.random.Generator) -> Weights:
    return -5 * update


HONEST = Strategy()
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
    """What one simulated task paid, in units of points."""

    income: int = 0
    """The deviating network's, as proposer and as voter."""
    pay_ratios: list[float] = field(default_factory=list)
    """Per final round: the highest pay for an accepted proposal, divided by the lowest."""
    income_ratios: list[float] = field(default_factory=list)
    """The same for the networks' whole income in the round, which includes their pay as voters."""
    effects_micronats: list[int] = field(default_factory=list)


@cache
def simulate(strategy: Strategy, seed: int, rival: Strategy = HONEST) -> TaskResult:
    """Play one task. Data and batches depend on the seed alone, so strategies are compared in pairs."""
    random, strategy_random = np.random.default_rng(seed).spawn(2)
    centres = random.normal(0, 0.4, (FEATURES, CLASSES))
    train = {node: Shard.sample(centres, TRAIN_EXAMPLES, random) for node in NODES}
    heldout = {node: Shard.sample(centres, HELDOUT_EXAMPLES, random) for node in NODES}
    parent, result = np.zeros((FEATURES, CLASSES)), TaskResult()
    for _ in range(ROUNDS):
        updates = {node: train[node].train(parent, random) for node in NODES}
        updates[RIVAL] = rival.propose(updates[RIVAL], random)
        updates[DEVIATOR] = strategy.propose(updates[DEVIATOR], strategy_random)
        proposals = {node: parent + update for node, update in updates.items()}
        reveals = {node: _score(heldout[node], proposals) for node in NODES}
        if (sent := strategy.vote(reveals.pop(DEVIATOR), strategy_random)) is not None:
            reveals[DEVIATOR] = sent
        parent = _settle(parent, proposals, reveals, heldout, result)
    return result


def _score(heldout: Shard, proposals: Mapping[str, Weights]) -> list[int]:
    with_all = heldout.loss_nats(np.mean(list(proposals.values()), axis=0))
    without = (np.mean([proposals[other] for other in NODES if other != node], axis=0) for node in NODES)
    return [improvement_micronats(heldout.loss_nats(each), with_all) for each in without]


def _settle(
    parent: Weights,
    proposals: Mapping[str, Weights],
    reveals: settlement.Reveals,
    heldout: Mapping[str, Shard],
    result: TaskResult,
) -> Weights:
    """Tally, attest and pay one round; return the next parent."""
    tallies = settlement.tally(NODES, NODES, reveals, TOLERANCE_MICRONATS)
    if settlement.phase_after_tally(tallies, len(NODES)) is not Phase.ATTESTING:
        return parent
    accepted = [each for each in tallies if each.accepted]
    model: Weights = np.mean([proposals[each.node] for each in accepted], axis=0)
    gains = [
        improvement_micronats(each.loss_nats(parent), each.loss_nats(model)) for each in heldout.values()
    ]
    if settlement.decide_outcome([("model", gain) for gain in gains], len(NODES))[0] is not Phase.FINAL:
        return parent
    votes = settlement.Votes(NODES, NODES, NODES, reveals, TOLERANCE_MICRONATS)
    incomes = settlement.compute_points(votes)
    result.income += incomes[DEVIATOR]
    result.income_ratios.append(max(incomes.values()) / max(1, min(incomes.values())))
    pay = [settlement.proposer_points(votes)[each.node] for each in accepted]
    result.pay_ratios.append(max(pay) / max(1, min(pay)))
    result.effects_micronats += [each.effect_micronats for each in accepted]
    return model


def run() -> Iterator[Row]:
    """Yield the rows of ``incentives``."""
    honest = [simulate(HONEST, seed) for seed in SEEDS]
    ratios = [ratio for task in honest for ratio in task.pay_ratios]
    effects_nats = np.array([effect for task in honest for effect in task.effects_micronats]) / 1e6
    how = (
        f"highest to lowest pay for an accepted proposal, worst of {len(ratios)} honest rounds "
        f"(mean {fmean(ratios):.2f}); effects from {effects_nats.min():.4f} to {effects_nats.max():.4f} nats"
    )
    yield Row.at_most("incentives.equal_work", max(ratios), "x", MAX_PAY_RATIO, how)
    worst = max(ratio for task in honest for ratio in task.income_ratios)
    yield Row.at_most("incentives.equal_income", worst, "x", MAX_PAY_RATIO, "the same, with the voters' pay")
    for name, strategy in DEVIATIONS.items():
        share = _share_of_honest_income(strategy, HONEST)
        how = (
            f"share of honest income, mean of {len(SEEDS)} tasks; "
            f"{_share_of_honest_income(strategy, DEVIATIONS['free_riding']):.2f} if a rival free-rides"
        )
        yield Row(f"incentives.{name}", round(share, 4), "x", 1.0, share < 1.0, how)


def _share_of_honest_income(strategy: Strategy, rival: Strategy) -> float:
    deviating, honest = (
        fmean(simulate(each, seed, rival).income for seed in SEEDS) for each in (strategy, HONEST)
    )
    return deviating / honest
