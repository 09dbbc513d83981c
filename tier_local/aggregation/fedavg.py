"""FedAvg (arXiv:1602.05629) on the network's server: the weighted mean of the sites' adapters."""

from collections.abc import Iterator, Sequence

from contracts.adapter.manifest import NamedTensor, Tensors
from contracts.aggregation.blocks import map_slices
from contracts.aggregation.refit import refit
from contracts.aggregation.weighted_mean import weighted_mean
from contracts.aggregation.weights import MIN_SITE_CAP, cap_weights
from contracts.task import TaskSpec
from contracts.task.label_shares import SizedAdapter, pool_by_size

_MAX_PATIENTS = 10**7


def compute_site_weights(spec: TaskSpec, examples: Sequence[int]) -> list[int]:
    """Return each site's FedAvg weight: its number of examples, capped relative to the others'.

    All weights are 1 if the task asks for equal weights, or if no site reported a count. Noisy counts have
    no cap: every site takes the same steps with the same noise, which would drown a large one's signal.

    Args:
        spec: The task.
        examples: The count that each site reported. One that withholds an exact count, as 0, gets the
            median weight of the others.
    """
    if spec.training.site_weights == "equal":
        return [1] * len(examples)
    return (
        cap_weights(examples, MIN_SITE_CAP)
        if not spec.sends_noisy_size
        else [min(max(1, each), _MAX_PATIENTS) for each in examples]
    )


def federated_average(
    adapters: Sequence[Tensors], examples: Sequence[int], spec: TaskSpec, parent: Tensors
) -> Iterator[bytes | memoryview]:
    """Yield the weighted mean of the sites' adapters as the chunks of a safetensors file.

    Works on one LoRA module or a few megabytes at a time, which keeps the server's memory small. The
    weights that set a model's mean prediction are pooled as between networks.

    Args:
        adapters: One adapter per site, in a fixed order.
        examples: The count that each site reported, for `compute_site_weights`.
        spec: The task. Its `aggregation.space` selects between averaging the tensors directly and refitting
            LoRA factors to the mean of their products.
        parent: The adapter that the sites started from.

    Raises:
        NonFiniteError: The mean contains NaN or infinity.
    """
    weights = compute_site_weights(spec, examples)
    rule, total = spec.aggregation, sum(weights)
    tensors: Iterator[NamedTensor]
    # A single adapter is its own mean, which a refit would only approximate.
    if rule.space == "factors" or len(adapters) == 1:
        tensors = map_slices(lambda parts: weighted_mean(parts, weights, total), adapters)
    else:
        tensors = refit(adapters, [weight / total for weight in weights], parent, rule.ridge_millionths)
    if len(adapters) > 1:
        is_capped = spec.training.site_weights != "equal" and not spec.sends_noisy_size
        members = list(map(SizedAdapter, adapters, weights, examples if is_capped else weights))
        tensors = pool_by_size(spec, parent, tensors, members)
    return spec.manifest.encode_slices(tensors)
