"""Measures adapters on the test records, beside the rounds, and tells the orchestrator."""

from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from collegium.client.api import Client
from contracts.api.rounds import RoundResponse
from contracts.digests import sha256_digest
from deploy.demo.commands import Commands
from deploy.demo.layout import Layout
from deploy.demo.services import BIN
from tier_local.evaluation.intervals import Interval

TIMEOUT_S = 1_800.0
TEST_SET_NAME = "test"
BASE, TRAINED = "base", "trained"
"""The names of the two models that a measurement compares."""


Metric = Literal["accuracy", "loss_nats"]


@dataclass(frozen=True)
class Measured:
    """One model on the test records. Where answers are written and not chosen, there is no accuracy."""

    records: int
    loss_nats: Interval
    accuracy: Interval | None
    answers: tuple[Mapping[str, Any], ...]
    """What ``collegium local evaluate --num-samples`` shows: question, right answer, and what models wrote."""
    strata: tuple[Mapping[str, Any], ...] = ()
    """Each one's name, records and correct answers."""

    @property
    def metric(self) -> Metric:
        """What ``figure`` is."""
        return "loss_nats" if self.accuracy is None else "accuracy"

    @property
    def figure(self) -> Interval:
        """The accuracy, or the loss where there is none."""
        return self.accuracy or self.loss_nats


class TestSet:
    """The test records of a run; measures one adapter at a time, in the order they are handed in."""

    def __init__(self, commands: Commands, layout: Layout, model_cache: Path) -> None:
        self._commands = commands
        self._layout = layout
        self._model_cache = model_cache
        self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="test-set")

    def measure(self, name: str, adapter: Path, answers: int = 0) -> "Future[Measured]":
        """Start measuring an adapter; ``name`` names the log.

        It writes so many ``answers`` itself, and the base model too.
        """
        return self._executor.submit(lambda: self._measure(name, adapter, answers)[TRAINED])

    def measure_round(
        self, hub: Client, played: RoundResponse, *, is_first: bool, answers: int = 0
    ) -> "Future[Mapping[str, Measured]]":
        """Start measuring what a round ended with, and the base model beside it, and record it.

        The parent of the first changes nothing in the base model, and has its figures.
        """
        return self._executor.submit(self._measure_round, hub, played, is_first, answers)

    def close(self) -> None:
        """Drop what has not begun."""
        self._executor.shutdown(wait=False, cancel_futures=True)

    def _measure_round(
        self, hub: Client, played: RoundResponse, is_first: bool, answers: int
    ) -> Mapping[str, Measured]:
        task, round_number, parent = played.task, played.round, played.parent_digest
        digest = played.aggregate_digest or parent
        adapter = self._layout.evaluations / f"round-{round_number}.safetensors"
        hub.download(digest, adapter)
        measured = self._measure(f"round-{round_number}", adapter, answers)
        if is_first:
            self._record(hub, task, 0, parent, measured[BASE])
        self._record(hub, task, round_number, digest, measured[TRAINED])
        return measured

    def _record(self, hub: Client, task: int, round_number: int, digest: str, result: Measured) -> None:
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

    def _measure(self, name: str, adapter: Path, answers: int) -> Mapping[str, Measured]:
        envelope = self._commands.run_json(
            f"evaluate-{name}",
            [
                # At no lower priority: beside a heavy program it would hardly run, and the end waits for it.
                *(BIN / "collegium", "local", "evaluate", "--json"),
                *("--task", self._layout.spec, "--records", self._layout.test_records),
                *("--adapter", f"{TRAINED}={adapter}", "--model-cache", self._model_cache),
                *("--num-generated", str(answers), "--num-samples", str(answers)),
            ],
            timeout_s=TIMEOUT_S,
            # Answers stand beside the records that they belong to.
            secret_output=answers > 0,
        )
        report = envelope["data"]
        measured = {}
        for model, metrics in report["models"].items():
            figures = {
                metric: Interval(value=found["value"], low=found["low"], high=found["high"])
                for metric, found in metrics.items()
            }
            measured[model] = Measured(
                records=report["records"],
                loss_nats=figures["loss_nats"],
                accuracy=figures.get("accuracy"),
                answers=tuple(report["samples"]),
                strata=tuple(report["strata"].get(model, ())),
            )
        return measured
