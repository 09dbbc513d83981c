"""Each patient's gradient of the trained linear layers, from one pass over many patients.

The pass is one sequence of tokens, in which every patient starts at a multiple of `CHUNK_TOKENS`. A layer's
gradient is computed for each chunk, and a patient's chunks are summed in their order. So no product or sum
has terms from two patients. Autograd delivers the result without hooks, which lets it work with checkpointing
and in compiled blocks.

Shapes: P slots for patients, K chunks, C tokens per chunk, N tokens, I inputs, O outputs.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import embedding_bag, linear

CHUNK_TOKENS = 32
"""A patient has half as much padding on average. Shorter chunks would mean more gradients to write."""
_PIECE_VALUES = 1 << 22
"""Small gradients are joined up to this size, so that clipping them takes few kernels."""


class PatientGradients:
    """Replaces a module's trained linear layers with ones that can give a gradient for each patient.

    Outside `collect`, they behave as before.

    Args:
        module: All of its trained parameters must be the weights of linear layers without a bias.
        dtype: The dtype in which those layers compute, and of the gradients.

    Attributes:
        starts_P: During `collect`, the first chunk of each slot.
    """

    def __init__(self, module: nn.Module, dtype: torch.dtype) -> None:
        self.starts_P: Tensor | None = None
        self._dtype, self._layers = dtype, list[_PatientLinear]()
        for name, layer in list(module.named_modules()):
            if isinstance(layer, nn.Linear) and layer.weight.requires_grad:
                self._layers.append(_PatientLinear(layer.weight, self))
                module.set_submodule(name, self._layers[-1])

    @contextmanager
    def collect(self, starts_P: Tensor) -> Iterator[list[Tensor]]:
        """Run a forward and backward pass in the block. The parameters' own gradients stay as they are.

        Args:
            starts_P: The first chunk of each slot, in ascending order. The last slot takes all that remain.

        Yields:
            A list that is filled after the block. Joined along their last two dimensions, its tensors are
            each slot's flattened gradient, in the order of the module's parameters.
        """
        for layer in self._layers:
            if len(layer.receiver_POI) != len(starts_P):
                zero = layer.weight.new_zeros((), dtype=self._dtype)
                layer.receiver_POI = zero.expand(len(starts_P), *layer.weight.shape).requires_grad_()
        self.starts_P, pieces = starts_P, list[Tensor]()
        try:
            yield pieces
            pieces += self._pop_pieces()
        finally:
            self.starts_P = None
            for layer in self._layers:
                layer.receiver_POI.grad = None

    def _pop_pieces(self) -> Iterator[Tensor]:
        pending, values = list[Tensor](), 0
        for layer in self._layers:
            gradient_POI, layer.receiver_POI.grad = layer.receiver_POI.grad, None
            assert gradient_POI is not None
            pending.append(gradient_POI.flatten(1))
            values += pending[-1].shape[1]
            if values >= _PIECE_VALUES or layer is self._layers[-1]:
                # In short rows, because a float32 norm over millions of values comes out too small.
                yield torch.cat(pending, dim=1).view(len(gradient_POI), -1, math.gcd(values, 4096))
                pending, values = [], 0


class _PatientLinear(nn.Linear):
    def __init__(self, weight: nn.Parameter | Tensor, owner: PatientGradients) -> None:
        super().__init__(weight.shape[1], weight.shape[0], bias=False, device="meta")
        self.weight, self._owner = weight, owner
        self.receiver_POI = torch.empty(0)
        """Takes no memory, and enters no computation. It is the leaf that gets the patients' gradients."""

    def forward(self, input: Tensor) -> Tensor:
        if self._owner.starts_P is None:
            return linear(input, self.weight)
        dtype = self.receiver_POI.dtype
        output: Tensor = _Multiply.apply(  # type: ignore[no-untyped-call]
            input.to(dtype), self.weight.detach().to(dtype), self.receiver_POI, self._owner.starts_P
        )
        return output


class _Multiply(torch.autograd.Function):
    @staticmethod
    def forward(
        context: Any, inputs_1NI: Tensor, weight_OI: Tensor, _receiver: Tensor, starts_P: Tensor
    ) -> Tensor:
        context.save_for_backward(inputs_1NI, weight_OI, starts_P)
        return linear(inputs_1NI, weight_OI)

    @staticmethod
    def backward(context: Any, errors_1NO: Tensor) -> tuple[Tensor | None, None, Tensor, None]:
        inputs_1NI, weight_OI, starts_P = context.saved_tensors
        errors_KCO, inputs_KCI = (
            each.reshape(-1, CHUNK_TOKENS, each.shape[-1]) for each in (errors_1NO, inputs_1NI)
        )
        chunks_KOI = torch.bmm(errors_KCO.transpose(1, 2), inputs_KCI)
        # Unlike `index_add`, this sums in float32 and in a fixed order.
        indices_K = torch.arange(len(chunks_KOI), device=starts_P.device)
        sums = embedding_bag(indices_K, chunks_KOI.flatten(1), starts_P, mode="sum")
        to_inputs_1NI = errors_1NO @ weight_OI if context.needs_input_grad[0] else None
        return to_inputs_1NI, None, sums.view(-1, *weight_OI.shape), None
