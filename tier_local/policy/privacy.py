"""Clipping, noise, and what they cost: differential privacy of one hospital's updates.

An update is what training changed: the trained adapter less its parent, all tensors as one vector. It is
scaled down to at most ``clip_norm`` C and every number gets Gaussian noise of standard deviation z·C, z the
noise multiplier. Whatever the hospital's records are, its clipped updates are at most 2·C apart; so one
departure is μ-GDP with μ = 2/z (Gaussian differential privacy: Dong, Roth and Su 2019, arXiv:1905.02383)
for the *whole* of a hospital's records, hence for any patient's, whoever reads the update, the network's own
server included. Departures compose by adding up μ², also when each depends on the ones before (Smith and
Thakurta 2022, arXiv:2210.17520), and μ-GDP is (ε, δ)-DP with δ = Φ(μ/2 − ε/μ) − e^ε·Φ(−μ/2 − ε/μ) (Balle and
Wang 2018, arXiv:1805.06530), exactly.

The noise is fresh randomness from the operating system at every call. It is never derived from the update:
equal replies would then reveal equal updates. A retry resends stored bytes instead (``stored_updates``).

Not covered: that numbers of finite precision are not quite Gaussian (Mironov 2012).
"""

import math
import os
from collections.abc import Iterator
from itertools import chain

import numpy as np

from contracts.adapter.manifest import FloatArray, Manifest, Tensors
from contracts.aggregation.blocks import Float64Array, blocks
from tier_local.files import mmap_chunks
from tier_local.policy.schema import PrivacySettings

_SENSITIVITY_IN_CLIP_NORMS = 2.0
_MAX_EPSILON = 1e6
_BISECTIONS = 200
_SAFETY_FACTOR = 1 + 1e-9
"""More than all that the arithmetic here is wrong by, so that an ε errs to the safe side."""
_ERFCX_SERIES_THRESHOLD = 25.0
"""From here on erfcx is computed from its asymptotic series, whose error is below 1e-15 by then."""
_BLOCK_SIZE = 1 << 15
"""So many numbers get their noise at a time."""
_UNIFORM_BITS = 53


def mu_squared_per_update(settings: PrivacySettings) -> float:
    """What one departure under ``settings`` costs; costs add up."""
    return (_SENSITIVITY_IN_CLIP_NORMS / settings.noise_multiplier) ** 2


def compute_delta(epsilon: float, mu: float) -> float:
    """The least δ with which μ-GDP is (ε, δ)-DP."""
    if mu <= 0:
        return 0.0
    near, far = epsilon / mu - mu / 2, epsilon / mu + mu / 2
    # e^ε·Φ(−far) = e^(−near²/2)·erfcx(far/√2)/2, which neither overflows nor underflows too early.
    scale = 0.5 * math.exp(-near * near / 2)
    other = scale * _erfcx(far / math.sqrt(2))
    if near > 0:
        return max(0.0, scale * _erfcx(near / math.sqrt(2)) - other)
    return max(0.0, 0.5 * math.erfc(near / math.sqrt(2)) - other)


def compute_epsilon(total_mu_squared: float, delta: float) -> float:
    """An ε, never below the least one, with which departures of this total cost are (ε, δ)-DP together."""
    mu = math.sqrt(total_mu_squared)
    if compute_delta(0.0, mu) <= delta:
        return 0.0
    low, high = 0.0, 1.0
    while compute_delta(high, mu) > delta:
        if high > _MAX_EPSILON:
            return math.inf
        low, high = high, 2 * high
    for _ in range(_BISECTIONS):
        middle = (low + high) / 2
        low, high = (middle, high) if compute_delta(middle, mu) > delta else (low, middle)
    return high * _SAFETY_FACTOR


def clip_and_add_noise(parent: Tensors, trained: Tensors, settings: PrivacySettings) -> dict[str, FloatArray]:
    """Return ``parent`` plus the clipped update plus fresh noise, read-only. Each call is one release.

    With full fine-tuning the update is as large as the model. So it is never held, but made block by block
    twice: for its norm, and for the result, which goes into a file.

    Raises:
        OSError: there is no room for it.
    """
    manifest = Manifest.from_tensors(trained)
    norm = math.sqrt(
        math.fsum(float(np.square(update).sum()) for _, update in _iter_update_blocks(parent, trained))
    )

    def clipped(update: Float64Array) -> Float64Array:
        if not math.isfinite(norm):
            # No bound holds for it, so that nothing of it may count.
            return np.zeros_like(update)
        return update * (settings.clip_norm / max(norm, settings.clip_norm))

    deviation = settings.noise_multiplier * settings.clip_norm
    # The parent is added last. The server chooses it, so its rounding must only see what has noise already.
    noised = (
        _cast_like(old, old + (clipped(update) + deviation * _sample_normals(len(old)))).tobytes()
        for old, update in _iter_update_blocks(parent, trained)
    )
    return manifest.decode(mmap_chunks(chain([manifest.file_header()], noised)))


def _cast_like(like: FloatArray, values: Float64Array) -> FloatArray:
    # Noise may lead beyond what a float16 can hold, and infinities are no adapter.
    max_value = float(np.finfo(like.dtype).max)
    bounded = np.clip(values, -max_value, max_value)
    return bounded.astype(np.float16) if like.dtype == np.float16 else bounded.astype(np.float32)


def _iter_update_blocks(parent: Tensors, trained: Tensors) -> Iterator[tuple[FloatArray, Float64Array]]:
    """Each block of the parent and what training changed in it; in float64 no square of that overflows."""
    for new, old in blocks([trained, parent], _BLOCK_SIZE):
        yield old, new.astype(np.float64) - old.astype(np.float64)


def _sample_normals(count: int) -> Float64Array:
    """Draw standard normal numbers from the operating system's CSPRNG (Box and Muller 1958)."""
    pairs = (count + 1) // 2
    stream = os.urandom(16 * pairs)
    integers = np.frombuffer(stream, dtype="<u8") >> np.uint64(64 - _UNIFORM_BITS)
    # In (0, 1]: the logarithm of 0 is no number.
    uniforms = (integers.astype(np.float64) + 1.0) / float(1 << _UNIFORM_BITS)
    radii = np.sqrt(-2.0 * np.log(uniforms[:pairs]))
    angles = 2.0 * np.pi * uniforms[pairs:]
    normals = np.concatenate([radii * np.cos(angles), radii * np.sin(angles)])
    return normals[:count]


def _erfcx(t: float) -> float:
    """e^(t²)·erfc(t) for t ≥ 0."""
    if t < _ERFCX_SERIES_THRESHOLD:
        return math.exp(t * t) * math.erfc(t)
    inverse = 1 / (2 * t * t)
    series = 1 - inverse * (1 - 3 * inverse * (1 - 5 * inverse * (1 - 7 * inverse)))
    return series / (t * math.sqrt(math.pi))
