"""Measures adapters on the test records, beside the rounds, and tells the orchestrator."""

from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from collegium.client.api import Client
from contracts.api.rounds import RoundResponse
from contracts.digests import sha256_digest
from deploy.demo.commands import CommandRunner
from deploy.demo.layout import RunLayout
from deploy.demo.services import BIN
from tier_local.evaluation.intervals import Interval

TIMEOUT_S = 1_800.0
TEST_SET_NAME = "test"
BASE, TRAINED = "base", "trained"
"""The names of the two models that a measurement compares."""


Metric = Literal["accuracy", "loss_nats"]


@dataclass(frozen=True)
class Evaluation:
    """One model on the test records. Where answers are written and not chosen, there is no accuracy."""

    records: int
    loss_nats: Interval
    accuracy: Interval | None
    samples: tuple[Mapping[str, Any], ...]
    """What ``collegium local evaluate --num-samples`` shows: question, right answer, and what models wrote."""
    strata: tuple[Mapping[str, Any], ...] = ()
    """Each one's name, records and correct answers."""

    @property
    def metric(self) -> Metric:
        """What ``score`` is."""
        return "loss_nats" if self.accuracy is None else "accuracy"

    @property
    def score(self) -> Interval:
        """The accuracy, or the loss where there is none."""
        return self.accuracy or self.loss_nats


class Evaluator:
    """The test records of a run; measures one adapter at a time, in the order they are handed in."""

    def __init__(self, commands: CommandRunner, layout: RunLayout, model_cache: Path) -> None:
        self._commands = commands
        self._layout = layout
        self._model_cache = model_cache
        self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="test-set")

    def evaluate(self, name: str, adapter: Path, samples: int = 0) -> "Future[Evaluation]":
        """Start measuring an adapter; ``name`` names the log.

        It writes so many ``samples`` itself, and the base model too.
        """
        return self._executor.submit(lambda: self._evaluate(name, adapter, samples)[TRAINED])

    def evaluate_round(
        self, hub: Client, resource: RoundResponse, *, is_first: bool, samples: int = 0
    ) -> "Future[Mapping[str, Evaluation]]":
        """Start measuring what a round ended with, and the base model beside it, and record it.

        The parent of the first changes nothing in the base model, and has its figures.
        """
        return self._executor.submit(self._evaluate_round, hub, resource, is_first, samples)

    def close(self) -> None:
        """Drop what has not begun."""
        self._executor.shutdown(wait=False, cancel_futures=True)

    def _evaluate_round(
        self, hub: Client, resource: RoundResponse, is_first: bool, samples: int
    ) -> Mapping[str, Evaluation]:
        task, round_number, parent = resource.task, resource.round, resource.parent_digest
        digest = resource.aggregate_digest or parent
        adapter = self._layout.evaluations / f"round-{round_number}.safetensors"
        hub.download(digest, adapter)
        evaluations = self._evaluate(f"round-{round_number}", adapter, samples)
        if is_first:
            self._record(hub, task, 0, parent, evaluations[BASE])
        self._record(hub, task, round_number, digest, evaluations[TRAINED])
        return evaluations

    def _record(self, hub: Client, task: int, round_number: int, digest: str, result: Evaluation) -> None:
        hub.post(
            f"/v1/tasks/{task}/rounds/{round_number}/evaluations",
            {
                "name": TEST_SET_NAME,
                "digest": digest,
                "test_set_digest": sha256_digest(self._layout.test_records.read_bytes()),
                "records": result.records,
                "correct": round(result.accuracy.value * result.records) if result.accuracy else None,
                "loss_nats": result.loss_nats.value,
                "strata": result.strata,
            },
        )

    def _evaluate(self, name: str, adapter: Path, samples: int) -> Mapping[str, Evaluation]:
        envelope = self._commands.run_json(
            f"evaluate-{name}",
            [
                # At no lower priority: beside a heavy program it would hardly run, and the end waits for it.
                *(BIN / "collegium", "local", "evaluate", "--json"),
                *("--task", self._layout.spec, "--records", self._layout.test_records),
                *("--adapter", f"{TRAINED}={adapter}", "--model-cache", self._model_cache),
                *("--num-generated", str(samples), "--num-samples", str(samples)),
            ],
            timeout_s=TIMEOUT_S,
            # Answers stand beside the records that they belong to.
            secret_output=samples > 0,
        )
        report = envelope["data"]
        evaluations = {}
        for model, metrics in report["models"].items():
            intervals = {
                metric: Interval(value=found["value"], low=found["low"], high=found["high"])
                for metric, found in metrics.items()
            }
            evaluations[model] = Evaluation(
                records=report["records"],
                loss_nats=intervals["loss_nats"],
                accuracy=intervals.get("accuracy"),
                samples=tuple(report["samples"]),
                strata=tuple(report["strata"].get(model, ())),
            )
        return evaluations
