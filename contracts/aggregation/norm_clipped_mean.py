"""The mean of updates clipped to a maximum L2 norm."""

import math
from collections.abc import Sequence

from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.spec import MILLION


def norm_clipped_mean(
    products_NN: Float64Array, weights_N: Sequence[int], max_norm_millionths: int
) -> list[float]:
    """Return each update's weight in a norm-clipped mean: weight · min(1, max_norm / ‖update‖₂).

    The caller gives the weight that clipping removed to the adapter that the round started from. Sun et al.
    2019, "Can You Really Backdoor Federated Learning?" (arXiv:1911.07963).

    Args:
        products_NN: Gram matrix of the N updates, over all tensors of an adapter.
        weights_N: Weight of each contribution.
        max_norm_millionths: The clipping norm, times 10⁶.
    """
    max_norm = max_norm_millionths / MILLION
    norms_N = [math.sqrt(products_NN[index, index]) for index in range(len(weights_N))]
    return [
        float(weight) if norm <= max_norm else weight * max_norm / norm
        for weight, norm in zip(weights_N, norms_N, strict=True)
    ]
