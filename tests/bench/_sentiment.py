"""The sentiment example with LoRA: three networks with skewed labels, tested on the same headlines."""

import importlib
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import fmean

import collegium
from tests.bench._datasets import read_rows
from tests.bench._rows import Row, format_relaxed_rules
from tests.bench._scenarios import SEEDS
from tests.bench._size import TINY
from tests.bench._tasks import add_model
from tier_local.learning.evaluation.results import CENTRAL, FEDERATED

_EXAMPLE = importlib.import_module("examples.financial-sentiment.run")
_ROW = "skew.sentiment_lora_accuracy"


def run() -> Iterator[Row]:
    """Yield the shared model's mean accuracy, and the first seed's baselines, which triple a run's time."""
    evaluations = [_evaluate(seed, baselines=seed == SEEDS[0]) for seed in SEEDS]
    by_seed = [{name: own["accuracy"].value for name, own in each.models.items()} for each in evaluations]
    values, first = [each[FEDERATED] for each in by_seed], by_seed[0]
    how = ", ".join(f"seed {seed}: {value:.3f}" for seed, value in zip(SEEDS, values, strict=True))
    how += format_relaxed_rules(rule for each in evaluations for rule in each.relaxed_rules)
    yield Row.at_least(_ROW, fmean(values), "", 0.74, how)
    best_alone = max(value for name, value in first.items() if name.endswith(" alone"))
    yield Row.without_target(f"{_ROW}.best_alone", best_alone, "", f"seed {SEEDS[0]}")
    yield Row.without_target(f"{_ROW}.central", first[CENTRAL], "", f"seed {SEEDS[0]}")


def _evaluate(seed: int, *, baselines: bool) -> collegium.Evaluation:
    rows = read_rows("financial_sentiment", list(map(_EXAMPLE.generate_headline, range(90))))
    train, test = _EXAMPLE.split_headlines(list(map(_EXAMPLE.parse_headline, rows)))
    task = collegium.Task.load(_EXAMPLE.HERE / "lora.toml", add_model() if TINY else Path("var/models"))
    if TINY:
        task = task.update(model="folder:random-llama", rounds=1, training={"steps": 2})
    with tempfile.TemporaryDirectory() as folder:
        trained = collegium.simulate(
            task,
            train,
            networks=_EXAMPLE.NETWORKS,
            alpha=_EXAMPLE.ALPHA,
            seed=seed,
            baselines=baselines,
            policy={"min_group_records": 1} if TINY else None,
            out=Path(folder, "run"),
            # Rounding depends on the number of threads, and on a busy machine they wait for each other.
            threads=1,
        )
        evaluation = trained.evaluate(test)
    sys.stderr.write(f"seed {seed}:\n{evaluation}\n")
    return evaluation
