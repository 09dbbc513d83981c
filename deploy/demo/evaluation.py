"""Background evaluation of adapters on the test set. The results of rounds are also recorded at the hub."""

import sys
from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from collegium.client.api import Client
from contracts.api.rounds import RoundResponse
from contracts.digests import sha256_digest
from deploy.consortium.deployed.commands import CommandRunner
from deploy.consortium.layout import RunLayout
from tier_local.evaluation.results import Interval

TIMEOUT_S = 1_800.0
TEST_SET_NAME = "test"
BASE, TRAINED = "base", "trained"
"""The names of the two models in an evaluation: without and with the adapter."""


Metric = Literal["accuracy", "loss_nats"]


@dataclass(frozen=True)
class Evaluation:
    """One model's results on the test set. ``accuracy`` is None for tasks without a fixed set of labels."""

    records: int
    loss_nats: Interval
    accuracy: Interval | None
    samples: tuple[Mapping[str, Any], ...]
    """Prompts with their references and the models' completions (``collegium evaluate --num-samples``)."""
    strata: tuple[Mapping[str, Any], ...] = ()
    """The name, record count and number of correct predictions of each stratum."""

    @property
    def metric(self) -> Metric:
        """The name of the metric to report: "accuracy" if the task has one, otherwise "loss_nats"."""
        return "loss_nats" if self.accuracy is None else "accuracy"

    @property
    def score(self) -> Interval:
        """The test accuracy if the task has one, otherwise the loss in nats, with its confidence interval."""
        return self.accuracy or self.loss_nats


class Evaluator:
    """Evaluates adapters on the test set in a background thread, one at a time, in submission order.

    Args:
        commands: Runs the evaluations. A ``WarmCommandRunner`` keeps the model loaded between them.
        layout: The run's paths.
        model_cache: The folder that holds the base model.
    """

    def __init__(self, commands: CommandRunner, layout: RunLayout, model_cache: Path) -> None:
        self._commands = commands
        self._layout = layout
        self._model_cache = model_cache
        self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="test-set")

    def evaluate_base(self) -> "Future[Evaluation]":
        """Queue the evaluation of the base model on the test set, and return a future of its results."""
        return self._executor.submit(lambda: self._evaluate(BASE, None, 0)[BASE])

    def evaluate(self, name: str, adapter: Path, samples: int = 0) -> "Future[Evaluation]":
        """Queue the evaluation of an adapter on the test set, and return a future of its loss and accuracy.

        Args:
            name: Names the log file.
            adapter: The adapter's safetensors file.
            samples: The number of sample completions to generate, with and without the adapter.
        """
        return self._executor.submit(lambda: self._evaluate(name, adapter, samples)[TRAINED])

    def evaluate_round(
        self, hub: Client, resource: RoundResponse, *, is_first: bool, samples: int = 0
    ) -> "Future[Mapping[str, Evaluation]]":
        """Queue the evaluation of a closed round's resulting adapter, and record the result at the hub.

        Args:
            hub: A client with the admin's token.
            resource: The closed round.
            is_first: Whether to also record the base model's result as round 0. The initial adapter does not
                change the base model, so both have the same metrics.
            samples: The number of sample completions to generate.

        Returns:
            A future of the evaluations, under the keys ``BASE`` and ``TRAINED``.
        """
        return self._executor.submit(self._evaluate_round, hub, resource, is_first, samples)

    def close(self) -> None:
        """Cancel the evaluations that have not started."""
        self._executor.shutdown(wait=False, cancel_futures=True)

    def _evaluate_round(
        self, hub: Client, resource: RoundResponse, is_first: bool, samples: int
    ) -> Mapping[str, Evaluation]:
        task, round_number, parent = resource.task, resource.round, resource.parent_digest
        digest = resource.aggregate_digest or parent
        adapter = self._layout.round_adapter(round_number)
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

    def _evaluate(self, name: str, adapter: Path | None, samples: int) -> Mapping[str, Evaluation]:
        report = self._commands.run_json(
            f"evaluate-{name}",
            [
                # Not niced: on a busy machine it would starve, and the end of the run waits for it.
                *(sys.executable, "-P", "-m", "deploy.demo.evaluate_command"),
                *("--task", self._layout.spec, "--data", self._layout.test_records),
                *("--model-cache", self._model_cache, "--num-samples", str(samples)),
                *(() if adapter is None else ("--adapter", TRAINED, adapter)),
            ],
            timeout_s=TIMEOUT_S,
            # Samples contain the user's records, which must not be logged.
            secret_output=samples > 0,
        )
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
