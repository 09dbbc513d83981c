"""Trials on synthetic tokens, which compare each fast path with the plain one before a model uses it.

Drivers, GPUs and libraries differ between hospitals. A path that fails here costs speed, and not the job.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import numpy as np
import torch
from torch import Tensor

from tier_local.common.errors import is_out_of_memory, summarize_error
from tier_local.learning.kinds.language.encoding import Batch, Example
from tier_local.learning.kinds.language.fixed_passes import FixedPasses, align
from tier_local.learning.models.decoder import LanguageModel
from tier_local.learning.training.attached_adapter import AttachedAdapter

_TOLERANCES = {torch.float32: 0.01, torch.float16: 0.1, torch.bfloat16: 0.3}
"""Relative errors. Rounding adds up over a deep model's gradient, but a wrong path is off by about 1."""
_PROBED_LENGTHS = {"cpu": (5, 3), "cuda": (150, 40)}
"""A GPU's kernels work in tiles of up to 128 tokens."""
_SEED = 1

Results = Sequence[Tensor]


class MismatchError(Exception):
    """A fast path has given other results than it must."""


def find_fault(trial: Callable[[], None]) -> str | None:
    """Run a trial, and return why it failed; None if it passed. A lack of memory is raised."""
    try:
        trial()
    except MismatchError as error:
        return str(error)
    except Exception as error:  # Kernels and compilers can raise anything.
        if is_out_of_memory(error):
            raise
        return f"{type(error).__name__}: {summarize_error(error)}"
    return None


def build_examples(lengths: Sequence[int], vocab_size: int) -> list[Example]:
    """Return examples of random tokens, all of which are targets."""
    random = np.random.default_rng(_SEED)
    return [
        Example(random.integers(vocab_size, size=each, dtype=np.int32), np.arange(each) > 0, 0)
        for each in lengths
    ]


def require_close(found: Results, expected: Results, dtype: torch.dtype) -> None:
    """Raise `MismatchError` unless all tensors agree within the rounding of a model in `dtype`."""
    for one, other in zip(found, expected, strict=True):
        error, size = (float(each.norm()) for each in (one.double() - other.double(), other.double()))
        # Negated so that NaN fails.
        if not error <= _TOLERANCES[dtype] * size:
            raise MismatchError("its results differ from the plain path's")


@torch.inference_mode(False)
@torch.enable_grad()
def verify_direct_model(direct: LanguageModel, stock: LanguageModel, adapter: AttachedAdapter) -> None:
    """Compare the hidden states, some logits, and the lowest layer's gradient with Transformers' own."""
    rows = build_examples(_PROBED_LENGTHS[stock.device.type], stock.vocab_size)
    input_ids_BT, lowest = torch.from_numpy(Batch.collate(rows).input_ids), adapter.list_trainable()[:2]

    def run(model: LanguageModel) -> Results:
        batch = model.pack(input_ids_BT)
        hidden_NH = batch.select(model.decode(batch), *np.nonzero(input_ids_BT.numpy() >= 0))
        logits_1V = model.logits(hidden_NH[-1:].detach()).detach()
        if not hidden_NH.requires_grad:
            return hidden_NH, logits_1V
        # Weighted, because the plain sum of a normalized state is constant.
        total = (hidden_NH * torch.linspace(-1, 1, hidden_NH.shape[1], device=model.device)).mean(dim=0).sum()
        gradients = torch.autograd.grad(total, lowest, materialize_grads=True)
        return hidden_NH.detach(), logits_1V, torch.cat([each.flatten() for each in gradients])

    require_close(run(direct), run(stock), stock.dtype)


def verify_fixed_passes(passes: FixedPasses, compute_alone: Callable[[Example], Results]) -> None:
    """Fill a pass with copies of one patient behind another, and compare their gradients.

    They must equal each other in every bit, and that of a pass of the patient's own within rounding.

    Args:
        passes: The passes to test.
        compute_alone: Returns an example's summed loss, and the flattened gradient of its mean loss.
    """
    tokens, max_rows, max_length = passes.shape
    # Long enough for the copies to reach the end of the pass, and for several tiles of a kernel.
    length = min(max_length, align(max(tokens // max_rows, min(tokens // 8, 400)))) - 3
    examples = build_examples([2, length], passes.head.model.vocab_size)
    other, own = map(passes.head.objective.training_row, _drop_targets(examples, passes))
    copies = min(max_rows - 1, (tokens - align(other.length)) // align(own.length))
    pieces, losses_P = passes.compute([[other], *[[own]] * copies])
    if not all(bool((each[2:] == each[1]).all()) for each in pieces):
        raise MismatchError("a patient's gradient depends on their place in a pass")
    found = losses_P[1], torch.cat([each[1].flatten() for each in pieces])
    del pieces
    require_close(found, compute_alone(own), passes.head.model.dtype)


def _drop_targets(examples: Sequence[Example], passes: FixedPasses) -> list[Example]:
    """Leave room for the label that a classifier appends."""
    room = passes.head.objective.training_row(examples[0]).length - examples[0].length
    return (
        [Example.from_prompt(each.input_ids[: max(1, each.length - room)]) for each in examples]
        if room
        else list(examples)
    )


@contextmanager
def use_random_lora(adapter: AttachedAdapter) -> Iterator[None]:
    """Give LoRA's matrices small random values in the block. A round's parent may be zero, or crafted."""
    parameters = [each.detach() for each in adapter.parameters.values()]
    saved, generator = [each.clone() for each in parameters], torch.Generator().manual_seed(_SEED)
    try:
        for each in parameters:
            each.copy_(torch.randn(each.shape, generator=generator) * 0.1 * each.shape[-1] ** -0.5)
        yield
    finally:
        for each, values in zip(parameters, saved, strict=True):
            each.copy_(values)
        adapter.module.zero_grad(set_to_none=True)
