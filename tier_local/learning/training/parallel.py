"""Data parallelism for the built-in training loop, with a replicated (DDP) or a sharded (FSDP) base model.

Every rank runs `Learner`'s loop with the same arguments, but computes only its share of each batch. Gradients
and losses are summed over the ranks. All ranks therefore take the same decisions about loss scaling and
diverging examples, and hold the same adapter and optimizer state.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import compress
from typing import Any, TypeVar

import torch
from accelerate import PartialState
from torch import Tensor, distributed

from contracts.task import TaskSpec
from contracts.task.compatibility import Feature, find_conflict
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.training.ranks import Ranks
from tier_local.learning.training.task_model import ModelLoader, ShardedModel

_BUCKET_BYTES = 25 << 20
"""Gradients per all-reduce; the default of `DistributedDataParallel`."""

_T = TypeVar("_T")


class ReplicatedRanks(Ranks):
    """DDP: each rank has its own copy of the model. Needs Accelerate's `PartialState`.

    All ranks must make the same calls. Each then gets the result of a single `Learner`, within rounding.

    Args:
        device: This rank's device.
    """

    def __init__(self, device: torch.device) -> None:
        self._device, self.is_first = device, distributed.get_rank() == 0

    def select_share(self, items: Sequence[_T]) -> Sequence[_T]:
        """Return this rank's items."""
        with PartialState().split_between_processes(list(range(len(items)))) as share:
            return [items[index] for index in share]

    def sum(self, values: Tensor) -> Tensor:
        """Return the sum of all ranks' values."""
        total = values.to(self._device, copy=True)
        distributed.all_reduce(total)
        return total.to(values.device)

    def sum_gradients(self, parameters: Sequence[Tensor]) -> None:
        """All-reduce the gradients in buckets."""
        users = self.sum(torch.tensor([float(each.grad is not None) for each in parameters]))
        buckets: list[list[Tensor]] = []
        size_bytes = _BUCKET_BYTES
        # A parameter that no rank used keeps no gradient, so that AdamW skips it as on one device.
        for parameter in compress(parameters, users.tolist()):
            if parameter.grad is None:
                parameter.grad = torch.zeros_like(parameter)
            if (size_bytes := size_bytes + parameter.nbytes) > _BUCKET_BYTES:
                buckets.append([])
                size_bytes = parameter.nbytes
            buckets[-1].append(parameter.grad)
        for bucket in buckets:
            flat = torch.cat([each.flatten() for each in bucket])
            distributed.all_reduce(flat)
            for gradient, total in zip(
                bucket, flat.split_with_sizes([each.numel() for each in bucket]), strict=True
            ):
                gradient.copy_(total.view_as(gradient))


class ShardedRanks(ReplicatedRanks):
    """FSDP: each rank keeps only a shard of each frozen transformer block.

    A rank that has run out of examples runs passes whose results it discards. It catches no errors, because
    the other ranks would wait for the rest of an abandoned pass. So it cannot serve a private task, nor
    reduce its token budget.
    """

    can_abandon_passes = False

    def load_model(
        self, kind: ModelLoader[Any], spec: TaskSpec, compute: ComputeOptions
    ) -> ShardedModel[Any]:
        """Load this rank's shard. Raises `InvalidInputError` if the task excludes FSDP."""
        if conflict := find_conflict(spec.features | {Feature.FSDP: True}):
            raise InvalidInputError(str(conflict))
        self._model = kind.load_sharded_model(spec, compute)
        self._model.budget.is_fixed = True
        return self._model

    def count_padding_passes(self, own_passes: int) -> int:
        """Return how many more passes the busiest rank has."""
        passes = torch.zeros(distributed.get_world_size())
        passes[distributed.get_rank()] = own_passes
        return int(self.sum(passes).max()) - own_passes

    @contextmanager
    def allow_uneven_passes(self) -> Iterator[None]:
        """After the block, run dummy passes until every rank has finished."""

        def announce(*_: object) -> None:
            self.sum(torch.ones(1))

        with self._model.lowest_block.register_forward_pre_hook(announce, prepend=True):
            yield
        with torch.no_grad():
            while self.sum(torch.zeros(1)).any():
                self._model.run_dummy_pass()
