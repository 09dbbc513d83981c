"""The interface through which the training loop sees a model.

Shapes: B examples, W windows.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Protocol, TypeVar

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.data import Data
from contracts.task.label_shares import LABEL_SHARES
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.training.label_prior import Shift
from tier_local.learning.training.token_budget import TokenBudget

if TYPE_CHECKING:
    import torch

    from tier_local.learning.training.attached_adapter import AttachedAdapter

Scores = Mapping[str, float]
"""A model's results for one example, by name."""
LOSS, LOG_ODDS = "loss_nats", "log_odds"
"""The score that every example has, and the one that it also has in a task with two labels."""
TRIVIAL, RESIDUAL = "trivial", "residual"
"""The trivial prediction's score in `get_round_metric`, and a regression's target minus that prediction."""
FACTS_ERROR_PER_NAT = 0.3
"""An output with facts spreads its gradient over a few uncertain tokens, and an empty one over one."""
ProgressCallback = Callable[[int, int], None]
"""Called with `(done, total)` after every step or batch and before every micro-batch. May raise."""


class AnyExample(Protocol):
    """One record in the form that a model takes: a dataclass of arrays and numbers, compared by identity."""

    @property
    def stratum(self) -> int:
        """Index of the record's stratum, which in a classification task is its label."""

    @property
    def label_offsets(self) -> NDArray[np.float64] | None:
        """A site's offset for each label, which the model adds to this example's logits."""

    @property
    def logit_scale(self) -> float:
        """The factor on the logits before `label_offsets` are added. A batch's examples share it."""

    @property
    def length(self) -> int:
        """The tokens or input values, by which examples are sorted and divided into micro-batches."""

    def to_bytes(self) -> bytes:
        """Serialize the example with a length prefix, for hashing a dataset."""

    def to_json(self) -> Mapping[str, object]:
        """Return the example as a JSON object, for a plugin's trainer."""


ExampleT = TypeVar("ExampleT", bound=AnyExample)


def average_windows(
    losses_W: NDArray[np.float64], targets_W: Sequence[int], sizes: Sequence[int]
) -> NDArray[np.float64]:
    """Return each example's mean loss per target, given its windows' losses and how many windows it has."""
    owners_W = np.repeat(range(len(sizes)), sizes)
    shares_W = np.array(targets_W) / np.bincount(owners_W, targets_W)[owners_W]
    return np.bincount(owners_W, losses_W * shares_W).astype(np.float64)


class Gradients(NamedTuple):
    """Some patients' gradients, and their losses per example, `(B,)`.

    Each of the `tensors` has a row for each patient. Flattened and joined, a patient's rows are the gradient
    of the trainable parameters, in their order.
    """

    tensors: list[torch.Tensor]
    losses_B: torch.Tensor


class SharedPasses(ABC, Generic[ExampleT]):
    """Passes that the patients of a DP-SGD step share, in which not even rounding depends on another."""

    @abstractmethod
    def accepts(self, patient: Sequence[ExampleT]) -> bool:
        """Return whether a patient's windows can be in such a pass."""

    @abstractmethod
    def plan(self, patients: Sequence[Sequence[ExampleT]]) -> list[list[int]]:
        """Divide accepted patients among passes, and return the indices of each pass's."""

    @abstractmethod
    def compute(self, patients: Sequence[Sequence[ExampleT]]) -> Gradients:
        """Run one pass, and return each patient's gradient of their mean loss per target."""


class TaskModel(ABC, Generic[ExampleT]):
    """A task's model on one device, which computes each example's negative log-likelihood.

    Attributes:
        adapter: The weights that the task trains.
        dtype: The dtype of the activations.
        budget: Limits the size of every pass. The caller of `backward` applies it; other methods do so
            themselves.
        per_example_layers: Layers that hold all trainable weights, and from which DP-SGD may take
            per-example gradients in a shared pass. Empty unless the model is known never to mix its rows.
        shared_pass_rows: Pad every such pass to this many rows, so that not even rounding depends on other
            patients. None for a model whose rows are too costly for that.
        calibrated_bias: The logits' bias, if the task sets `privacy.calibrated`.
        output_bias: The logits' bias, if the model is known to have one.
        has_trained_head: The base model brought that bias along, and so predicts a mix of labels already.
        error_per_nat: Turns an example's loss into its error, if a calibrated model has no trained bias.
        baseline_hazards: The weights of a survival model whose gradient is no multiple of that bias's.
        intercept: A calibrated regression's bias, whose gradient is the error in standard deviations.
        rate_factors: The multiple of the learning rate for some parameters, by name, at the start of a round.
    """

    adapter: AttachedAdapter
    dtype: torch.dtype
    budget: TokenBudget
    per_example_layers: Sequence[torch.nn.Module] = ()
    shared_pass_rows: int | None = None
    calibrated_bias: torch.Tensor | None = None
    output_bias: torch.Tensor | None = None
    has_trained_head: bool = False
    error_per_nat: float | None = None
    baseline_hazards: torch.Tensor | None = None
    intercept: torch.Tensor | None = None
    rate_factors: Mapping[str, float] = MappingProxyType({})

    @property
    def shared_passes(self) -> SharedPasses[ExampleT] | None:
        """The passes in which DP-SGD batches patients of any length, if the model has such."""
        return None

    def describe(self) -> str | None:
        """Return how the model computes its passes, if it has a choice."""
        return None

    def separate_rows(self) -> AbstractContextManager[None]:
        """Return a context in which `per_example_layers` get one row for each example."""
        return nullcontext()

    def can_share_pass(self, example: ExampleT) -> bool:
        """Return whether DP-SGD may put an example into one pass with other patients' of the same length."""
        return bool(self.per_example_layers)

    def prepare_training(
        self, examples: Sequence[ExampleT], needed: Sequence[int], round_examples: int
    ) -> list[ExampleT]:
        """Return examples in the form that `backward` takes.

        Args:
            examples: All of the site's training examples.
            needed: The indices of those to return.
            round_examples: Steps × batch size of the whole round, which decides whether to use a cache.
        """
        return [examples[index] for index in needed]

    def count_targets(self, batch: Sequence[ExampleT]) -> int:
        """Return the number of terms in a batch's summed loss: its examples, or their target tokens."""
        return len(batch)

    def measure_outside_peak_bytes(self) -> int:
        """Return the peak memory of another process in which the model runs; 0 if it runs in this one."""
        return 0

    @abstractmethod
    def backward(self, batch: Sequence[ExampleT], weights_B: NDArray[np.float64]) -> torch.Tensor:
        """Accumulate the gradient of the weighted sum of losses, in one pass.

        Returns:
            Each example's mean loss in nats, float64 `(B,)`. It may stay on a GPU, since reading it makes
            the host wait.
        """

    @abstractmethod
    def evaluate(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[ExampleT],
        progress: ProgressCallback,
        *,
        separately: bool,
    ) -> dict[str, NDArray[np.float64]]:
        """Return each adapter's loss for every example. See `LossEvaluator.evaluate_per_example`."""

    @abstractmethod
    def classify(
        self,
        adapter: Tensors | None,
        examples: Sequence[ExampleT],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> NDArray[np.float64]:
        """Return the log-probabilities of a classification task's labels, `(B, S)`."""


class ShardedModel(TaskModel[ExampleT]):
    """One rank's part of a model under FSDP. Every pass gathers the blocks from all ranks.

    Attributes:
        lowest_block: The sharded block with which every pass starts.
    """

    lowest_block: torch.nn.Module

    @abstractmethod
    def run_dummy_pass(self) -> None:
        """Run a forward pass without an example, so that the other ranks get this rank's shards."""


class ModelLoader(ABC, Generic[ExampleT]):
    """The part of a task's kind that training needs."""

    data: Data

    def count_labels(self, examples: Sequence[ExampleT]) -> NDArray[np.int64] | None:
        """Return how often each of the model's logits is the target; None turns logit adjustment off."""
        if not self.data.labels:
            return None
        return np.bincount([each.stratum for each in examples], minlength=len(self.data.labels))

    def fit_label_prior(self, model: Any, adapter: Tensors, shares: Sequence[float]) -> Shift:
        """Return the shift with which an adapter predicts these frequencies of the labels.

        Args:
            model: The result of `load_model`. If it has no trained weights that act as a bias, none is made.
            adapter: Weights that hold `LABEL_SHARES`, or else favor no label.
            shares: A positive frequency for each label.
        """
        if LABEL_SHARES in adapter:
            return {LABEL_SHARES: np.subtract(shares, adapter[LABEL_SHARES]).tolist()}
        logs_S = np.log(shares)
        return {name: (logs_S - logs_S.mean()).tolist() for name in _find_biases(model, adapter, len(shares))}

    def read_label_prior(self, model: Any, adapter: Tensors) -> Sequence[float] | None:
        """Return the logits that the weights of `fit_label_prior` alone give; None if there are none."""
        names = _find_biases(model, adapter, len(self.data.labels or ()))
        return list(map(float, adapter[names[0]])) if names else None

    def split_example(self, example: ExampleT) -> Sequence[ExampleT]:
        """Return the windows in which `TaskModel.backward` takes a long example; by default, itself."""
        return [example]

    def build_synthetic_example(self, stratum: int) -> ExampleT | None:
        """Return an example from no record, as large as the task expects; None skips a site's self-test."""
        return None

    @abstractmethod
    def load_model(self, spec: TaskSpec, compute: ComputeOptions) -> TaskModel[ExampleT]:
        """Load the model onto a device. Raises `InvalidInputError` if it does not fit the task."""

    def score_examples(
        self,
        model: Any,
        adapter: Tensors | None,
        examples: Sequence[ExampleT],
        progress: ProgressCallback,
        *,
        generate: bool,
        separately: bool,
    ) -> Sequence[Scores]:
        """Return each example's results for a validation; by default, only its loss.

        Args:
            model: The result of `load_model`.
            adapter: The trained weights; None for the base model.
            examples: At least one example.
            progress: Called between batches.
            generate: Whether to include the scores for which a language model must write a completion.
            separately: Never put two examples into one batch.
        """
        losses = model.evaluate({"model": adapter}, examples, progress, separately=separately)
        return [{LOSS: float(each)} for each in losses["model"]]

    def load_sharded_model(self, spec: TaskSpec, compute: ComputeOptions) -> ShardedModel[ExampleT]:
        """Load this rank's shard of the model. Raises `InvalidInputError` if it cannot be sharded."""
        raise InvalidInputError(f"a {spec.data.kind} model cannot be sharded")


def _find_biases(model: TaskModel[Any], adapter: Tensors, labels: int) -> list[str]:
    """Return the name of the trained bias that has one value for each label, if it holds the mix."""
    bias = model.output_bias if model.calibrated_bias is None else model.calibrated_bias
    trained = (name for name, each in model.adapter.parameters.items() if each is bias)
    return [] if model.has_trained_head else [name for name in trained if adapter[name].shape == (labels,)]
