"""Background evaluation of the demo's models on its test set."""

from collections.abc import Mapping
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from pathlib import Path

from collegium.client.api import Client
from contracts.adapter.manifest import Tensors
from contracts.digests import file_digest
from contracts.task import TaskSpec
from deploy.consortium.consortium import RoundResult
from orchestrator.cli.models import build_evaluation_requests
from tier_local.learning.data.records import read_records
from tier_local.learning.evaluation.evaluator import Evaluator
from tier_local.learning.evaluation.results import BASE, LOSS, Evaluation
from tier_local.learning.kinds.base import AnyKind
from tier_local.site.idle import return_freed_memory

ROUND_PREFIX = "round "
"""With the round's number, names its model in an evaluation."""


class BackgroundEvaluator:
    """Evaluates the base model, and then each model that is added, in a thread while the rounds go on.

    Args:
        spec: The task.
        kind: The task's kind.
        test_set: The file of test records.
    """

    def __init__(self, spec: TaskSpec, kind: AnyKind, test_set: Path) -> None:
        self._spec, self._test_set, self._is_closed = spec, test_set, False
        self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="test-set")
        self._evaluator = self._executor.submit(
            Evaluator, spec, kind, read_records(test_set, spec.data), on_progress=self._raise_if_closed
        )
        self._results: list[Future[Evaluation]] = []
        self.add({})

    def add(self, adapters: Mapping[str, Tensors]) -> None:
        """Queue the evaluation of adapters, by name."""
        self._results.append(self._executor.submit(self._evaluate, adapters))

    def add_round(self, hub: Client, task: int, result: RoundResult, num_samples: int = 0) -> None:
        """Queue the evaluation of a round's model, and record it at the hub for the dashboard.

        The first call also records the base model's metrics as round 0: the initial adapter changes nothing.

        Args:
            hub: A client with the admin's token.
            task: The task's ID.
            result: The round.
            num_samples: The number of sample completions to generate.
        """
        name, is_first = f"{ROUND_PREFIX}{result.number}", len(self._results) == 1

        def evaluate_and_record() -> Evaluation:
            evaluation = self._evaluate({name: result.model.adapter}, num_samples)
            if is_first:
                self._record(hub, task, 0, evaluation, {BASE: self._spec.initial_adapter_digest})
            self._record(hub, task, result.number, evaluation, {name: result.model.digest})
            return evaluation

        self._results.append(self._executor.submit(evaluate_and_record))

    def wait(self) -> Evaluation:
        """Wait for all queued evaluations, and merge them. The first metric is accuracy, or else the loss."""
        merged, *others = (each.result() for each in self._results)
        for each in others:
            merged.models.update(each.models)
            merged.strata.update(each.strata)
        return merged.model_copy(update={"samples": sum((each.samples for each in others), ())})

    def close(self) -> None:
        """Cancel the queued evaluations. A running one stops after its current batch."""
        self._is_closed = True
        self._executor.shutdown(wait=False, cancel_futures=True)

    def _raise_if_closed(self, *_progress: object) -> None:
        if self._is_closed:
            raise CancelledError

    def _evaluate(self, adapters: Mapping[str, Tensors], num_samples: int = 0) -> Evaluation:
        evaluation = self._evaluator.result().evaluate(adapters, num_samples=num_samples)
        return_freed_memory()
        return evaluation.select(*(name for name in ("accuracy", LOSS) if name in evaluation.metrics))

    def _record(
        self, hub: Client, task: int, round_number: int, evaluation: Evaluation, digests: Mapping[str, str]
    ) -> None:
        (body,) = build_evaluation_requests(evaluation.model_dump(mode="json") | {"adapter_digests": digests})
        body |= {"name": "test", "test_set_digest": file_digest(self._test_set)}
        hub.post(f"/v1/tasks/{task}/rounds/{round_number}/evaluations", body)
