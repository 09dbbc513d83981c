"""Background evaluation of adapters on the test set. The results of rounds are also recorded at the hub."""

import sys
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from collegium.client.api import Client
from contracts.api.rounds import RoundResponse
from contracts.digests import sha256_digest
from deploy.consortium.deployed.commands import CommandRunner
from deploy.consortium.layout import RunLayout
from tier_local.evaluation.results import BASE, LOSS, Evaluation

TIMEOUT_S = 1_800.0
TEST_SET_NAME = "test"
TRAINED = "trained"
"""The adapter's name in an evaluation, which also has the base model's results."""


class BackgroundEvaluator:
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

    def evaluate(self, name: str, adapter: Path | None, samples: int = 0) -> "Future[Evaluation]":
        """Queue the evaluation of an adapter on the test set, and return a future of its loss and accuracy.

        Args:
            name: Names the log file.
            adapter: The adapter's safetensors file; None evaluates only the base model.
            samples: The number of sample completions to generate, with and without the adapter.
        """
        return self._executor.submit(self._evaluate, name, adapter, samples)

    def evaluate_round(
        self, hub: Client, resource: RoundResponse, *, is_first: bool, samples: int = 0
    ) -> "Future[Evaluation]":
        """Queue the evaluation of a closed round's resulting adapter, and record the result at the hub.

        Args:
            hub: A client with the admin's token.
            resource: The closed round.
            is_first: Whether to also record the base model's result as round 0. The initial adapter does not
                change the base model, so both have the same metrics.
            samples: The number of sample completions to generate.
        """
        return self._executor.submit(self._evaluate_round, hub, resource, is_first, samples)

    def close(self) -> None:
        """Cancel the evaluations that have not started."""
        self._executor.shutdown(wait=False, cancel_futures=True)

    def _evaluate_round(
        self, hub: Client, resource: RoundResponse, is_first: bool, samples: int
    ) -> Evaluation:
        task, round_number, parent = resource.task, resource.round, resource.parent_digest
        digest = resource.aggregate_digest or parent
        adapter = self._layout.round_adapter(round_number)
        hub.download(digest, adapter)
        evaluation = self._evaluate(f"round-{round_number}", adapter, samples)
        if is_first:
            self._record(hub, task, 0, parent, evaluation, BASE)
        self._record(hub, task, round_number, digest, evaluation, TRAINED)
        return evaluation

    def _record(
        self, hub: Client, task: int, round_number: int, digest: str, result: Evaluation, model: str
    ) -> None:
        accuracy = result.models[model].get("accuracy")
        hub.post(
            f"/v1/tasks/{task}/rounds/{round_number}/evaluations",
            {
                "name": TEST_SET_NAME,
                "digest": digest,
                "test_set_digest": sha256_digest(self._layout.test_records.read_bytes()),
                "records": result.records,
                "correct": round(accuracy.value * result.records) if accuracy else None,
                "loss_nats": result.models[model][LOSS].value,
                "strata": [each.model_dump() for each in result.strata.get(model, ())],
            },
        )

    def _evaluate(self, name: str, adapter: Path | None, samples: int) -> Evaluation:
        report = self._commands.run(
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
        return Evaluation.model_validate_json(report)
