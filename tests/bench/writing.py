"""What an unedited draft learns to extract and to write, with shared noise in three networks, and without.

`writing.full` takes days on a CPU, so it only runs with a GPU. `DATA` is the folder of data sets, and
`PATIENTS` the number of sentences of an extraction (default: 5,000).
"""

import importlib
import os
import random
from collections.abc import Iterator
from functools import partial

import numpy as np
import torch

import collegium
from tests.bench._datasets import read_rows
from tests.bench._flat_baselines import BASELINES
from tests.bench._medquad import find_medquad
from tests.bench._methods import train_federated
from tests.bench._quick_tasks import build_quick_task, read_short_answers
from tests.bench._rows import Row
from tests.bench._runs import measure
from tests.bench._scenarios import SEEDS
from tests.bench._shortcuts import skip_redundant_work
from tests.bench._size import TINY
from tests.bench._tasks import PROFILE, add_model, make_scratch_folder
from tests.support.kind_data import Rows
from tier_local.common.compute import ComputeOptions
from tier_local.learning.evaluation.results import BASE, FEDERATED, Evaluation
from tier_local.learning.tasks.check import load_records
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.local import search_learning_rate

_NETWORKS, _HOSPITALS = (2, 1) if TINY else (3, 3)
_SENTENCES = int(os.environ.get("PATIENTS", 5000))
_ANSWERS, _TEST, _ROUNDS = (80, 4, 1) if TINY else (10_000, 400, 5)
_QUICK_BATCH_SIZE = 8
_TRAINING_SHARE = 0.8
_F1, _INSTRUCTION = "diseases.f1", "List the diseases."
_example = importlib.import_module("examples.disease-extraction.run")


def run() -> Iterator[Row]:
    """Yield the rows of the quick form, and with a GPU those of the full one."""
    yield from _run_quick()
    yield from _run_plain()
    if TINY or torch.cuda.is_available():
        yield from _run_full()


def _run_quick() -> Iterator[Row]:
    """Divide the batch and the noise by the same factor, which keeps their ratio (arXiv:2210.03403).

    The smaller batch adds sampling noise, so the result tends to be too low. Nobody votes.
    """
    train, _, test = _read_diseases()
    task = _draft(train, _INSTRUCTION)
    built, kind = task.build(make_scratch_folder() / "task"), task.load_kind()
    spec, privacy = built.spec, built.spec.privacy
    examples = kind.encode(load_records(kind, train[: round(_TRAINING_SHARE * len(train))])).examples
    rate = _QUICK_BATCH_SIZE * _NETWORKS / len(examples)
    scaled = {"sample_rate": rate, "noise_multiplier": privacy.noise_multiplier * rate / privacy.sample_rate}
    spec = spec.model_copy(update={"privacy": privacy.model_copy(update=scaled)})
    learner = Learner(kind, spec, ComputeOptions())
    adapter = kind.create_initial_adapter(spec)
    networks = [[[at] for at in range(first, len(examples), _NETWORKS)] for first in range(_NETWORKS)]
    for number in range(1, _ROUNDS + 1):
        step = partial(learner.train, adapter, examples, "", number, lambda *_: None)
        trained = [step(patients=each).tensors for each in networks]
        adapter = {name: np.mean([each[name] for each in trained], axis=0) for name in adapter}
    # An evaluation would also wait for the base model's long completions.
    found = kind.infer(
        learner.model, adapter, kind.encode(load_records(kind, test)), len(test), lambda *_: None
    )
    metrics = kind.metrics(found.outputs, found.targets)
    how = ", ".join(f"{name} {metrics[name]:.3f}" for name in ("precision", "recall", "valid_json"))
    yield Row.without_target("writing.quick.private_extraction_f1", metrics[_F1], "", how)


def _run_plain() -> Iterator[Row]:
    """Compare a draft without noise with flat FedAvg on the MedQuAD task of `learning.quick`."""
    with skip_redundant_work(task := build_quick_task("medquad", SEEDS[0], {})):
        ours = measure(train_federated, task)
        flat_nats, tried = BASELINES["flat"].measure_at_leakage("medquad", task, ours.attack_auc)
    how = f"{ours.test_nats:.3f}, AUC {ours.attack_auc:.3f}; flat FedAvg, {tried}"
    yield Row.at_most("writing.plain_vs_flat_nats", ours.test_nats - flat_nats, "nats", 0, how)


def _run_full() -> Iterator[Row]:
    private, plain = (each.models[FEDERATED][_F1].value for each in _compare(_INSTRUCTION, *_read_diseases()))
    yield Row.at_least("writing.private_extraction_f1", private, "", 0.4, f"{_SENTENCES:,} sentences")
    yield Row.at_least(
        "writing.private_extraction_vs_plain", private / (plain or 1), "x", 0.7, f"of {plain:.3f}"
    )
    private, plain = (
        each.models[BASE]["loss_nats"].value - each.models[FEDERATED]["loss_nats"].value
        for each in _compare(None, *_read_answers())
    )
    how = f"of {plain:.3f} nats"
    yield Row.at_least("writing.private_text_gain_vs_plain", private / (plain or 1), "x", 0.85, how)


def _compare(system: str | None, train: Rows, development: Rows, test: Rows) -> list[Evaluation]:
    """Return the results of the private draft, and of LoRA on all blocks at the best rate without noise."""
    plain, runs = _draft(train, system, private=False), dict[float, collegium.Run]()

    def try_rate(rate: float) -> float:
        runs[rate] = _simulate(plain.update(training={"learning_rate": rate}), train)
        models = runs[rate].evaluate(development, num_generated=0, intervals=False).models
        return models[FEDERATED]["loss_nats"].value

    if TINY:
        try_rate(best := 0.002)
    else:
        best = search_learning_rate(try_rate, 0.002)
    both = _simulate(_draft(train, system), train), runs[best]
    return [each.evaluate(test, num_generated=len(test) if system else 0, intervals=False) for each in both]


def _draft(train: Rows, system: str | None, *, private: bool | None = None) -> collegium.Task:
    return collegium.draft(
        train,
        str(collegium.Task.load(PROFILE.draft).spec.base_model.source),
        system=system,
        private=private,
        # So that the draft does not refuse the sizes at which it would learn little.
        patients=10_000,
        rounds=_ROUNDS,
        site_column="hospital",
        model_cache=add_model(),
        warn=lambda _: None,
    )


def _simulate(task: collegium.Task, train: Rows) -> collegium.Run:
    return collegium.simulate(
        task,
        train,
        site_column="hospital",
        network_column="network",
        validate=False,
        policy={"min_group_records": 1} if TINY else {},
        out=make_scratch_folder() / "run",
    )


def _read_diseases() -> tuple[Rows, Rows, Rows]:
    """Return the distinct sentences of the NCBI Disease Corpus for training, development and the test."""
    tiny = [
        {"part": part, "words": [f"{at}", ("asthma", "gout")[at % 2]], "tags": ["O", "B"]}
        for part, count in (("train", 80), ("devel", _TEST), ("test", _TEST))
        for at in range(count)
    ]
    rows, parts = read_rows("ncbi_disease_ner", tiny), []
    for part, count in (("train", _SENTENCES), ("devel", _TEST), ("test", _TEST)):
        records = (_example.build_record(row["words"], row["tags"]) for row in rows if row["part"] == part)
        distinct = list({each["prompt"]: each for each in records}.values())
        parts.append(random.Random(0).sample(distinct, len(distinct))[:count])
    return _assign(parts[0]), parts[1], parts[2]


def _read_answers() -> tuple[Rows, Rows, Rows]:
    """Return MedQuAD's questions, each with the first sentence of its answer."""
    with find_medquad() as source:
        files = sorted(source.glob("*.jsonl.gz"))
        rows = [{"messages": row["messages"]} for file in files for row in read_short_answers(file, 300)]
    random.Random(0).shuffle(rows)
    return _assign(rows[2 * _TEST :][:_ANSWERS]), rows[:_TEST], rows[_TEST : 2 * _TEST]


def _assign(rows: Rows) -> Rows:
    hospitals = _NETWORKS * _HOSPITALS
    return [
        row | {"patient_id": f"P{at}", "hospital": at % hospitals, "network": at % hospitals // _HOSPITALS}
        for at, row in enumerate(rows)
    ]


PARTS = {"quick": _run_quick, "plain": _run_plain, "full": _run_full}
