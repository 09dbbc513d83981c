"""Data parallelism for the built-in training loop, with a replicated (DDP) or a sharded (FSDP) base model.

Every rank runs `Learner`'s loop with the same arguments, but computes only its share of each batch. Gradients
and losses are summed over the ranks. All ranks therefore take the same decisions about loss scaling and
diverging examples, and hold the same adapter and optimizer state.

Shapes: B examples, A adapters.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from accelerate import PartialState
from numpy.typing import NDArray
from torch import Tensor, distributed

from contracts.adapter.manifest import Tensors
from contracts.task.compatibility import Feature, find_conflict
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError
from tier_local.learning.training.learner import Learner
from tier_local.learning.training.task_model import (
    AnyExample,
    ModelLoader,
    ProgressCallback,
    ShardedModel,
)
from tier_local.privacy.noise import Patients

_BUCKET_BYTES = 25 << 20
"""Gradients per all-reduce; the default of `DistributedDataParallel`."""


class ReplicatedLearner(Learner):
    """One rank's `Learner` under DDP, with its own copy of the model. Needs Accelerate's `PartialState`.

    All ranks must make the same calls. Each then gets the result of a single `Learner`, within rounding.
    """

    def evaluate_per_example(
        self,
        adapters: Mapping[str, Tensors | None],
        examples: Sequence[AnyExample],
        progress: ProgressCallback,
        *,
        separately: bool = False,
    ) -> dict[str, NDArray[np.float64]]:
        """Evaluate adapters on this rank's share of the examples, and return the results of all ranks."""
        own, total = _select_share(len(examples)), len(examples)
        losses_AB = np.zeros((len(adapters), total))
        with self._uneven_forward_passes():
            if own:
                losses = super().evaluate_per_example(
                    adapters,
                    [examples[index] for index in own],
                    lambda done, _: progress(done * total // len(own), total),
                    separately=separately,
                )
                losses_AB[:, own] = [losses[name] for name in adapters]
        return dict(zip(adapters, self._sum_over_ranks(losses_AB), strict=True))

    def _split(self, examples: Sequence[AnyExample]) -> list[Sequence[AnyExample]] | None:
        parts = super()._split(examples)
        # Only one of the ranks may have run out of memory.
        return None if self._sum_over_ranks(np.array([float(parts is None)]))[0] else parts

    def _add_gradients(
        self,
        examples: Sequence[AnyExample],
        step_tokens: int,
        check_cancelled: Callable[[], None],
        loss_scale: float,
    ) -> NDArray[np.float64]:
        own, losses_B = _select_share(len(examples)), np.zeros(len(examples))
        share = [examples[index] for index in own]
        # Counted first: afterwards, the ranks with more passes would be waiting for this one's shards.
        padding_passes = self._count_padding_passes(share)
        if own:
            # The loss is divided by the whole step's tokens, so shares of any size simply add up. The ranks
            # meet only after all passes, so each can reduce its token budget on its own.
            losses_B[own] = super()._add_gradients(share, step_tokens, check_cancelled, loss_scale)
        for _ in range(padding_passes):
            super()._add_gradients(examples[:1], step_tokens, check_cancelled, 0.0)
        self._sum_gradients()
        return self._sum_over_ranks(losses_B)

    def _backward_privately(
        self,
        rows: Sequence[AnyExample],
        patients: Patients,
        before_pass: Callable[[], None],
        *,
        adds_noise: bool = True,
    ) -> tuple[float, int, int]:
        # Each rank samples and clips its own patients, so the ranks share no secret. Noise is added once.
        rank, ranks = distributed.get_rank(), distributed.get_world_size()
        loss_nats, tokens, dropped = super()._backward_privately(
            rows, patients[rank::ranks], before_pass, adds_noise=adds_noise and rank == 0
        )
        self._sum_gradients()
        return loss_nats, tokens, int(self._sum_over_ranks(np.array([float(dropped)]))[0])

    def _count_padding_passes(self, share: Sequence[AnyExample]) -> int:
        """Return how many micro-batches of weight zero this rank must add to keep in step with the others."""
        return 0

    @contextmanager
    def _uneven_forward_passes(self) -> Iterator[None]:
        """Let the ranks run different numbers of forward passes in the block."""
        yield

    def _sum_gradients(self) -> None:
        parameters = list(self._adapter.parameters.values())
        users = self._sum_over_ranks(np.array([each.grad is not None for each in parameters], np.float64))
        buckets: list[list[Tensor]] = []
        size_bytes = _BUCKET_BYTES
        # A parameter that no rank used keeps no gradient, so that AdamW skips it as on one device.
        for parameter in (parameters[index] for index in np.flatnonzero(users)):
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

    def _sum_over_ranks(self, values: NDArray[np.float64]) -> NDArray[np.float64]:
        total = torch.tensor(values, device=self.device)
        distributed.all_reduce(total)
        return total.cpu().numpy()


class ShardedLearner(ReplicatedLearner):
    """One rank's `Learner` under FSDP, which keeps only a shard of each frozen transformer block.

    A rank that has run out of examples runs passes whose results it discards. It catches no errors, because
    the other ranks would wait for the rest of an abandoned pass. So it cannot serve a private task, nor
    reduce its token budget.
    """

    def _load(self, kind: ModelLoader[Any], compute: ComputeOptions) -> ShardedModel[Any]:
        if conflict := find_conflict(self._spec.features | {Feature.FSDP: True}):
            raise InvalidInputError(str(conflict))
        self._boundary.is_strict = True
        self._sharded = kind.load_sharded_model(self._spec, compute)
        self._sharded.budget.is_fixed = True
        return self._sharded

    def _count_padding_passes(self, share: Sequence[AnyExample]) -> int:
        own = len(
            self.model.budget.split([each.length for each in share], self._spec.training.micro_batch_size)
        )
        passes = np.zeros(distributed.get_world_size())
        passes[distributed.get_rank()] = own
        return int(self._sum_over_ranks(passes).max()) - own

    @contextmanager
    def _uneven_forward_passes(self) -> Iterator[None]:
        def announce(*_: object) -> None:
            self._sum_over_ranks(np.ones(1))

        with self._sharded.lowest_block.register_forward_pre_hook(announce, prepend=True):
            yield
        with torch.no_grad():
            while self._sum_over_ranks(np.zeros(1)).any():
                self._sharded.run_dummy_pass()


def _select_share(count: int) -> list[int]:
    """Return this rank's indices among `count` examples. The ranks' shares differ by at most one example."""
    with PartialState().split_between_processes(list(range(count))) as share:
        return list(share)
