"""Evidence of new work: whether a network's updates agree with the others' in what nobody could have copied.

``docs/explanation/votes.md`` explains the idea. The caller passes the accepted proposals of each
closed round that is not voided, because only those files are kept. The results are bit-identical on every
machine (see ``exact_products``). Memory and time per round do not depend on the number of rounds.

Shape suffixes: N proposals, R rows of sketches, W values in a tensor's sketch.

Example:
    ```python
    sketches = [sketch_round(parent, proposals) for parent, proposals in rounds]
    agreements = [compute_agreements(sketches[: index + 1]) for index in range(len(sketches))]
    print(summarize_evidence(agreements).flagged)
    ```
"""

import hashlib
import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean, median, median_low
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.adapter.slices import get_layout, iter_slices
from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.exact_products import product, round_to, rounding_unit, single_threaded_blas
from contracts.aggregation.inner_products import pairwise_sum
from contracts.api.tasks import WorkEvidence

WINDOW_ROUNDS = 9
"""A round is compared with the eight before it."""
SKETCH_VALUES = 1 << 18
"""The maximum size of an adapter's sketch, divided evenly among its tensors."""
MIN_COMPARED_UPDATES = 4
"""With fewer, one idle network decides every lower median."""
MIN_AGREEMENT = 0.1
"""The sum of the rounds' median agreements from which a network is assessed."""
FULL_CREDIT_SHARE = 0.2
"""The share of that sum that earns full credit. It is low, because unusual patients also lower agreement."""
FLAG_BELOW = 0.5
_RIDGE = 2.0**-30
"""Relative to a row's squared norm. Keeps the regression solvable when rows repeat."""

Sketch = list[NDArray[np.float32]]
"""One vector of shape (W,) per tensor, in order of name."""


class RoundSketch(NamedTuple):
    """The sketches of a round's parent, and of its updates by node."""

    parent: Sketch
    updates: dict[str, Sketch]


def sketch_round(parent: Tensors, proposals: Iterable[tuple[str, Tensors]]) -> RoundSketch:
    """Reduce a round's parent and updates to count sketches (Charikar et al. 2002), one slice at a time.

    A sketch is linear, so a combination of earlier updates stays one. Knowing it does not help an attacker,
    who would still have to predict the other networks' updates.

    Args:
        parent: The adapter that the round started from.
        proposals: Each node with its decoded adapter, which is finite and has the parent's shapes.
    """
    updates = {node: _sketch(adapter, parent) for node, adapter in proposals}
    return RoundSketch(_sketch(parent), dict(sorted(updates.items())))


def compute_agreements(rounds: Sequence[RoundSketch]) -> dict[str, float]:
    """Return, for each update of the last round, the lower median of its new part's cosines with the others'.

    The new part is what the parents and the earlier updates do not explain linearly, tensor by tensor.

    Args:
        rounds: A task's rounds in order. Only the last ``WINDOW_ROUNDS`` are used.

    Returns:
        The agreements by node, from -1 to 1. Empty with fewer updates than ``MIN_COMPARED_UPDATES``.
    """
    nodes = list(rounds[-1].updates)
    if len(nodes) < MIN_COMPARED_UPDATES:
        return {}
    rows_R = [row for each in rounds[-WINDOW_ROUNDS:] for row in (each.parent, *each.updates.values())]
    new_NN = np.zeros((len(nodes), len(nodes)))
    with single_threaded_blas():
        for tensor_R in zip(*rows_R, strict=True):
            new_NN += _compute_residual_gram(np.array(tensor_R, np.float64), len(nodes))
    norms_N = np.sqrt(np.where(np.diag(new_NN) > 0, np.diag(new_NN), np.inf))
    cosines_NN = np.clip(new_NN / norms_N / norms_N[:, None], -1, 1)
    return {node: median_low(np.delete(cosines_NN[at], at).tolist()) for at, node in enumerate(nodes)}


def summarize_evidence(agreements: Sequence[Mapping[str, float]]) -> WorkEvidence:
    """Return each network's mean credit, given each round's result of ``compute_agreements`` in order.

    A network is compared with the median only in its own rounds, so being absent does not count against it.
    """
    pending: dict[str, list[tuple[float, float]]] = defaultdict(list)
    credits: dict[str, list[float]] = defaultdict(list)
    for by_node in agreements:
        for node, agreement in by_node.items():
            pending[node].append((agreement, median(by_node.values())))
            own, typical = map(math.fsum, zip(*pending[node], strict=True))
            if typical >= MIN_AGREEMENT:
                # Before its first credit, a network had the least to copy.
                limit = credits[node][0] if credits[node] else 1.0
                credits[node].append(min(max(0.0, own / (FULL_CREDIT_SHARE * typical)), limit))
                pending[node].clear()
    scores = {node: round(fmean(credits[node]), 2) for node in sorted(credits)}
    return WorkEvidence(
        compared_rounds=sum(map(bool, agreements)),
        scores=scores,
        flagged=tuple(node for node, score in scores.items() if score < FLAG_BELOW),
    )


def _sketch(adapter: Tensors, origin: Tensors | None = None) -> Sketch:
    """Return the sketch of ``adapter - origin``, up to a positive factor."""
    tensors = []
    for name in sorted(adapter):
        width = min(get_layout(adapter, name).size, SKETCH_VALUES // len(adapter))
        total_W, origins = np.zeros(width), None if origin is None else iter_slices(origin, name)
        for index, values in enumerate(iter_slices(adapter, name)):
            padded = np.zeros(width * math.ceil(values.size / width))
            padded[: values.size] = values.reshape(-1)
            if origins is not None:
                padded[: values.size] -= next(origins).reshape(-1)
            # NumPy's generators may change between versions, but a hash does not.
            random_bytes = hashlib.shake_128(f"{name} {index}".encode()).digest(math.ceil(padded.size / 8))
            padded *= 1 - 2 * np.unpackbits(np.frombuffer(random_bytes, np.uint8), count=padded.size).view(
                "i1"
            )
            total_W += pairwise_sum(padded.reshape(-1, width).T)
        tensors.append(total_W)
    # Cosines do not depend on the scale, and a sum of huge values would overflow float32.
    unit = rounding_unit(np.concatenate(tensors))
    return [(total_W / unit).astype(np.float32) for total_W in tensors]


def _compute_residual_gram(rows_RW: Float64Array, count: int) -> Float64Array:
    """Return the Gram matrix of the last ``count`` rows' residuals, after a regression on the other rows."""
    round_to(rounding_unit(rows_RW, axis=1), rows_RW)
    gram_RR = product(rows_RW, rows_RW.T)
    ridge_R = _RIDGE * np.diag(gram_RR) + np.finfo(np.float64).tiny
    # Gaussian elimination leaves the Schur complement. LAPACK's result would depend on the machine.
    for row in range(len(gram_RR) - count):
        rest = slice(row + 1, None)
        gram_RR[rest, rest] -= (
            gram_RR[rest, row, None] / (gram_RR[row, row] + ridge_R[row]) * gram_RR[row, rest]
        )
    return gram_RR[-count:, -count:]
