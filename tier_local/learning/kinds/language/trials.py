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
from tier_local.learning.kinds.language.fixed_passes import FixedPasses
from tier_local.learning.models.decoder import LanguageModel
from tier_local.learning.training.attached_adapter import AttachedAdapter
from tier_local.learning.training.patient_gradients import CHUNK_TOKENS

_TOLERANCES = {torch.float32: 0.01, torch.float16: 0.1, torch.bfloat16: 0.3}
"""Relative errors. Rounding adds up over a deep model's gradient, but a wrong path is off by about 1."""
_PROBED_LENGTHS = {"cpu": (5, 3), "cuda": (150, 40)}
"""A GPU's kernels work in tiles of up to 128 tokens."""
_SEED = 1

Results = Sequence[Tensor]


class TrialError(Exception):
    """A fast path does not work, or gives other results than it must."""


def find_fault(trial: Callable[[], None]) -> str | None:
    """Run a trial, and return why it failed; None if it passed. A lack of memory is raised."""
    try:
        trial()
    except TrialError as error:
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
    """Raise `TrialError` unless all tensors agree within the rounding of a model in `dtype`."""
    for one, other in zip(found, expected, strict=True):
        error, size = (float(each.norm()) for each in (one.double() - other.double(), other.double()))
        # Negated so that NaN fails.
        if not error <= _TOLERANCES[dtype] * size:
            raise TrialError("its results differ from the plain path's")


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
    """Compare the gradients of a patient's copies in every slot of a pass, and at the end of another.

    They must equal each other in every bit, and that of a pass of the patient's own within rounding. The
    second pass starts with the longest records, which need the most memory.

    Args:
        passes: The passes to test.
        compute_alone: Returns an example's summed loss, and the flattened gradient of its mean loss.
    """
    tokens, max_rows, max_length = passes.shape
    slot = min(max_length, tokens // max_rows // CHUNK_TOKENS * CHUNK_TOKENS)
    own, longest = _build_row(passes, slot), _build_row(passes, max_length)
    pieces, losses_P = passes.compute([[own]] * max_rows)
    is_alike = all(bool((each[1:] == each[0]).all()) for each in pieces)
    first = [each[0].clone() for each in pieces]
    del pieces

    copies, rest = divmod(tokens - slot, max_length)
    others = [*[longest] * copies, *([_build_row(passes, rest)] if rest else [])][: max_rows - 1]
    pieces = passes.compute([[each] for each in [*others, own]]).tensors
    for each, expected in zip(pieces, first, strict=True):
        is_alike &= torch.equal(each[-1], expected) and bool(
            (each[: min(copies, len(others))] == each[0]).all()
        )
    del pieces
    if not is_alike:
        raise TrialError("a patient's gradient depends on their place in a pass")
    found = losses_P[0], torch.cat([each.flatten() for each in first])
    require_close(found, compute_alone(own), passes.head.model.dtype)


def _build_row(passes: FixedPasses, space: int) -> Example:
    """Return a training row that needs padding to fill a space, with the label that a classifier appends."""
    (example,) = build_examples([space - 3], passes.head.model.vocab_size)
    label_tokens = passes.head.objective.training_row(example).length - example.length
    if label_tokens:
        example = Example.from_prompt(example.input_ids[label_tokens:])
    return passes.head.objective.training_row(example)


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
