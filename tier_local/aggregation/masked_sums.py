"""Updates and votes as sums of terms that each site computes alone, for secure aggregation.

An update is the weighted mean of the sites' changes to the starting adapter. The refit takes two sums, one
for the B matrices and then one for the A matrices, which together are as large as one adapter.
"""

import math
from collections.abc import Iterable, Iterator, Mapping

import numpy as np

from contracts.adapter.manifest import NamedTensor, Tensors
from contracts.adapter.slices import iter_named_slices
from contracts.aggregation.blocks import Float64Array, blocks
from contracts.aggregation.factors import factor_names
from contracts.aggregation.refit import fit_a, fit_b
from contracts.job import Job
from contracts.task import TaskSpec
from contracts.task.compatibility import Feature
from contracts.task.data import get_strata
from tier_local.learning.training.initial_adapter import LORA_A
from tier_local.learning.training.scoring import LOSS_DECIMALS, StratumSums
from tier_local.messages import MaskedPart
from tier_local.privacy.masking import VALUE_BYTES, UnmaskedSum

UPDATE_RESOLUTION, VOTE_RESOLUTION = 2.0**-24, 10.0**-LOSS_DECIMALS
MAX_CHANGE = 127.0
"""A weighted mean of such values fits into int32, in units of `UPDATE_RESOLUTION`."""
NOISY_RESOLUTION = 2.0**-16
"""For shared noise, in clip norms: no task can then make a share so small that it is rounded away."""
_BLOCK_SIZE = 1 << 18


def list_parts(spec: TaskSpec) -> tuple[MaskedPart, ...]:
    """Return the sums that make up a task's update, in order."""
    is_refitted = spec.aggregation.space == "updates" and not spec.training.gradient_averaging
    return ("lora_B", "lora_A") if is_refitted else ("update",)


def count_upload_bytes(job: Job, part: MaskedPart) -> int:
    """Return the size of one site's masked values."""
    spec = job.spec
    if part == "vote":
        return VALUE_BYTES * len(job.evaluated_adapters) * _count_vote_values(spec)
    return VALUE_BYTES * sum(
        math.prod(each.shape) for each in spec.manifest.tensors if _is_in(spec, each.name, part)
    )


def iter_update_terms(
    spec: TaskSpec, part: MaskedPart, trained: Tensors, start: Tensors, fitted: Tensors
) -> Iterator[Float64Array]:
    """Yield a site's unweighted term of one sum, in the order of the tensors' names.

    Args:
        spec: The task.
        part: One of `list_parts`.
        trained: The site's adapter, or its gradient.
        start: The adapter that it started from.
        fitted: For `lora_A`, an adapter with the result of the sum `lora_B`.
    """
    if part == "update":
        names = [name for name in start if _is_in(spec, name, part)]
        for new, old in blocks([trained, start], _BLOCK_SIZE, names):
            yield (new.astype(np.float64) - (0 if spec.training.gradient_averaging else old)) / _get_unit(
                spec
            )
        return
    rule = spec.aggregation
    assert rule.space != "factors"
    for a, b in factor_names(start.keys()):
        if part == "lora_B":
            yield fit_b(trained[a], trained[b], start[a]) - start[b]
        else:
            yield (fit_a(trained[a], trained[b], start[a], fitted[b], rule.ridge_millionths) - start[a])


def apply_update_sum(
    spec: TaskSpec, part: MaskedPart, start: Tensors, total: UnmaskedSum
) -> Iterator[NamedTensor]:
    """Yield, slice by slice, `start` plus a sum of `iter_update_terms`; or the gradient."""
    resolution = (NOISY_RESOLUTION if spec.shares_noise else UPDATE_RESOLUTION) * _get_unit(spec)
    for name, old in iter_named_slices(start):
        base = np.zeros_like(old) if spec.training.gradient_averaging else old
        if _is_in(spec, name, part):
            yield name, (base + total.read(old.size, resolution).reshape(old.shape)).astype(old.dtype)
        else:
            yield name, base


def iter_vote_terms(sums: Mapping[str, StratumSums]) -> Iterator[Float64Array]:
    """Yield a site's loss sums and counts, in the order of the adapters' names."""
    for _, each in sorted(sums.items()):
        totals = [*each.loss_sums, each.pooled_loss_sum, each.correct_records]
        yield np.array([*totals, *each.record_counts, each.pooled_records, each.classified_records])


def read_vote_sums(spec: TaskSpec, names: Iterable[str], total: UnmaskedSum) -> dict[str, StratumSums]:
    """Return the network's loss sums for each named adapter, from a sum of `iter_vote_terms`."""
    sums = {}
    for name in sorted(names):
        totals, records = total.read(_count_vote_values(spec), VOTE_RESOLUTION).reshape(2, -1)
        counts = records.clip(min=0)
        (pooled_loss, correct), (pooled, classified) = totals[-2:].tolist(), counts[-2:].tolist()
        sums[name] = StratumSums(totals[:-2], counts[:-2], pooled_loss, pooled, classified, correct)
    return sums


def _count_vote_values(spec: TaskSpec) -> int:
    return 2 * (len(get_strata(spec.data)) + 2)


def _get_unit(spec: TaskSpec) -> float:
    return spec.training.max_grad_norm if spec.shares_noise else 1.0


def _is_in(spec: TaskSpec, name: str, part: MaskedPart) -> bool:
    if spec.training.gradient_averaging and spec.features[Feature.FREEZE_A]:
        # A frozen tensor has no gradient, and must get no noise.
        return not name.endswith(LORA_A)
    return part == "update" or name.endswith(f".{part}.weight")
