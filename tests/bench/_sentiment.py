"""The sentiment example with LoRA: three networks with skewed labels, tested on the same headlines."""

import importlib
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
from tier_local.evaluation.results import CENTRAL, FEDERATED

_EXAMPLE = importlib.import_module("examples.financial-sentiment.run")


def run() -> Iterator[Row]:
    """Yield the shared model's mean accuracy, and that of the best network alone and of central training."""
    evaluations = list(map(_evaluate, SEEDS))
    by_seed = [{name: own["accuracy"].value for name, own in each.models.items()} for each in evaluations]
    for models in by_seed:
        models["best_alone"] = max(value for name, value in models.items() if name.endswith(" alone"))
    relaxed = format_relaxed_rules(rule for each in evaluations for rule in each.relaxed_rules)
    for model in (FEDERATED, "best_alone", CENTRAL):
        values = [each[model] for each in by_seed]
        how = ", ".join(f"seed {seed}: {value:.3f}" for seed, value in zip(SEEDS, values, strict=True))
        if model == FEDERATED:
            yield Row.at_least("skew.sentiment_lora_accuracy", fmean(values), "", 0.74, how + relaxed)
        else:
            yield Row.without_target(f"skew.sentiment_lora_accuracy.{model}", fmean(values), "", how)


def _evaluate(seed: int) -> collegium.Evaluation:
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
            baselines=True,
            policy={"min_group_records": 1} if TINY else None,
            out=Path(folder, "run"),
        )
        return trained.evaluate(test)
