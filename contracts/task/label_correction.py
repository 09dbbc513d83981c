"""Offsets with which a classifier learns the mix of labels of all patients, although weights are capped.

Each network states its labels' observed frequencies, and those that the round's parent predicts. In the next
round it adds offsets to its logits, which replace its own error in them by that of all patients together.
This is a control variate for the intercept, as in SCAFFOLD (arXiv:1910.06378). See ADR 0134.

Shapes: N members, S labels.
"""

import math
from collections.abc import Mapping, Sequence
from statistics import median_low
from typing import Annotated, NamedTuple, Self

import numpy as np
from pydantic import BaseModel, Field

from contracts.adapter.manifest import Buffer
from contracts.aggregation.blocks import Float64Array
from contracts.aggregation.weights import compute_network_weights
from contracts.task import TaskSpec

MAX_OFFSET = math.log(10)
"""Nobody can check what a network states, so no label's logit moves by more."""
MAX_LABELS = 1000
LabelOffsets = Annotated[
    tuple[Annotated[float, Field(ge=-MAX_OFFSET, le=MAX_OFFSET)], ...], Field(max_length=MAX_LABELS)
]
_Shares = Annotated[tuple[Annotated[float, Field(ge=0, le=1)], ...], Field(max_length=MAX_LABELS)]
_STORED = np.dtype("<u2")
_STORED_ONE = np.iinfo(_STORED).max
_MAX_MOVED_WEIGHT = 0.05
"""If the cap moves less of all weight than this, no label's frequency moves by more either."""


class LabelMix(BaseModel, frozen=True, extra="forbid"):
    """The frequencies of the labels among some patients, and a model's mean probabilities for them."""

    observed: _Shares
    predicted: _Shares

    @classmethod
    def pool(cls, mixes: Sequence[Self], sizes: Sequence[int]) -> Self:
        """Return the mean of some members' mixes by their sizes, in which 0 stands for the median."""
        shares_N2S = [[each.observed, each.predicted] for each in mixes]
        observed_S, predicted_S = np.average(shares_N2S, axis=0, weights=fill_sizes(sizes)).clip(0, 1)
        return cls(observed=observed_S.tolist(), predicted=predicted_S.tolist())

    @classmethod
    def from_bytes(cls, data: Buffer) -> Self | None:
        """Read any `count_mix_bytes` bytes. A row of zeros states no mix."""
        stored_2S = np.frombuffer(data, _STORED).reshape(2, -1)
        if not stored_2S.any(axis=1).all():
            return None
        observed_S, predicted_S = stored_2S / stored_2S.sum(axis=1, keepdims=True)
        return cls(observed=observed_S.tolist(), predicted=predicted_S.tolist())

    def to_bytes(self) -> bytes:
        """Return both rows as 16-bit fractions."""
        return (np.array([self.observed, self.predicted]) * _STORED_ONE).round().astype(_STORED).tobytes()


class StatedMix(NamedTuple):
    """The size and the mix that a network has stated in its accepted proposals."""

    size: int
    mix: LabelMix | None


StatedMixes = Mapping[str, StatedMix]
"""By node."""


def merge_mixes(earlier: StatedMixes, latest: StatedMixes) -> StatedMixes:
    """Return each network's latest size and mix, so that one missed round does not end the correction."""
    kept = {node: earlier[node].mix for node in latest if node in earlier}
    return {
        **earlier,
        **{node: StatedMix(each.size, each.mix or kept.get(node)) for node, each in latest.items()},
    }


def count_mix_bytes(spec: TaskSpec) -> int:
    """Return the size of the `LabelMix` in a task's proposals; 0 if they have none."""
    return 2 * len(spec.data.labels or ()) * _STORED.itemsize if spec.corrects_label_mix else 0


def fill_sizes(sizes: Sequence[int]) -> list[int]:
    """Replace each withheld size, which is 0, by the median of the others."""
    median = median_low([each for each in sizes if each] or [1])
    return [each or median for each in sizes]


def compute_label_offsets(spec: TaskSpec, stated: StatedMixes, node: str) -> LabelOffsets | None:
    """Return a network's `Job.label_offsets`, given what the proposals behind the parent have stated."""
    if not stated:
        return None
    sizes = dict(zip(stated, fill_sizes([each.size for each in stated.values()]), strict=True))
    weights_N, sizes_N = np.array([*compute_network_weights(sizes).values()]), np.array([*sizes.values()])
    if np.abs(weights_N / weights_N.sum() - sizes_N / sizes_N.sum()).sum() / 2 < _MAX_MOVED_WEIGHT:
        return None
    mixes = {name: each.mix for name, each in stated.items() if each.mix is not None}
    if (own := mixes.get(node)) is None:
        return ()
    pooled = LabelMix.pool([*mixes.values()], [sizes[name] for name in mixes])
    # Half the noise of one count, so that a label which noise could hide gets a small offset.
    privacy = spec.privacy
    floor = (1 if privacy is None else privacy.noise_multiplier / privacy.sample_rate) / 2 / sizes[node]
    return tuple(_derive_offsets(own, pooled, floor).tolist())


def _derive_offsets(own: LabelMix, pooled: LabelMix, floor: float) -> Float64Array:
    predicted_S = np.array(own.predicted)
    ratios_S = np.array(pooled.observed) / np.maximum(pooled.predicted, 1 / _STORED_ONE)
    # A model that predicts this has the network's part of the pooled error as its gradient.
    wanted_S = (np.array(own.observed) + predicted_S * (1 - ratios_S)).clip(min=0)
    return np.asarray(np.log((wanted_S + floor) / (predicted_S + floor)).clip(-MAX_OFFSET, MAX_OFFSET))
