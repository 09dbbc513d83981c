"""Hospital-level differential privacy: the Gaussian mechanism and its accountant.

An update is the trained adapter minus its parent, with all tensors taken as one vector. It is clipped to L2
norm C (`clip_norm`), and each value gets Gaussian noise with standard deviation z·C (z is
`noise_multiplier`).

Two clipped updates differ by at most 2·C whatever the records are, so each release is μ-GDP with μ = 2/z
(Gaussian differential privacy: Dong, Roth and Su 2019, arXiv:1905.02383). The unit of privacy is the
hospital's whole dataset, which covers every patient against every reader, including the network's server.
Releases compose by summing μ², also adaptively (Smith and Thakurta 2022, arXiv:2210.17520). μ-GDP is exactly
(ε, δ)-DP with δ = Φ(μ/2 − ε/μ) − e^ε·Φ(−μ/2 − ε/μ) (Balle and Wang 2018, arXiv:1805.06530).

Each call draws fresh noise from the operating system. It is never derived from the update, because equal
replies would then reveal equal updates. A retry resends stored bytes instead (`stored_updates`).

Floating-point attacks on the noise (Mironov 2012) are not covered.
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
"""Exceeds the total rounding error here, so ε is never underestimated."""
_ERFCX_SERIES_THRESHOLD = 25.0
"""From this argument on, erfcx uses its asymptotic series (error below 1e-15)."""
_BLOCK_SIZE = 1 << 15
"""Number of values that are noised at a time."""
_UNIFORM_BITS = 53


def mu_squared_per_update(settings: PrivacySettings) -> float:
    """Return the cost of sending one noised update, as μ² in Gaussian differential privacy (μ-GDP).

    The costs of several updates add up.
    """
    return (_SENSITIVITY_IN_CLIP_NORMS / settings.noise_multiplier) ** 2


def compute_delta(epsilon: float, mu: float) -> float:
    """Return the smallest δ for which μ-Gaussian differential privacy (μ-GDP) implies (ε, δ)-DP."""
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
    """Convert a total Gaussian differential privacy cost to the ε of (ε, δ)-DP, rounding up.

    `total_mu_squared` is the sum of μ² over all releases. Returns infinity if ε exceeds about 1e6.
    """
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
    """Clip the update `trained - parent` in L2 norm, add fresh Gaussian noise, and add it to `parent`.

    The caller must count each call against the differential privacy budget. With full fine-tuning the update
    is as large as the model, so it is computed block by block, twice: once for its norm and once for the
    result. An update whose norm is not finite counts as zero.

    Args:
        parent: The adapter that training started from.
        trained: The trained adapter, with the same names, shapes and dtypes (float16 or float32).
        settings: The clip norm and noise multiplier.

    Returns:
        The noised adapter, as read-only views of a temporary file.

    Raises:
        OSError: The disk has no room for the result.
    """
    manifest = Manifest.from_tensors(trained)
    norm = math.sqrt(
        math.fsum(float(np.square(update).sum()) for _, update in _iter_update_blocks(parent, trained))
    )

    def clipped(update: Float64Array) -> Float64Array:
        if not math.isfinite(norm):
            # It cannot be clipped, so discard it entirely.
            return np.zeros_like(update)
        return update * (settings.clip_norm / max(norm, settings.clip_norm))

    deviation = settings.noise_multiplier * settings.clip_norm
    # Add the parent last: the server chooses it, so rounding must only affect values that are already noised.
    noised = (
        _cast_like(old, old + (clipped(update) + deviation * _sample_normals(len(old)))).tobytes()
        for old, update in _iter_update_blocks(parent, trained)
    )
    return manifest.decode(mmap_chunks(chain([manifest.file_header()], noised)))


def _cast_like(like: FloatArray, values: Float64Array) -> FloatArray:
    # Noise can overflow float16, and an adapter must be finite.
    max_value = float(np.finfo(like.dtype).max)
    clamped = np.clip(values, -max_value, max_value)
    return clamped.astype(np.float16) if like.dtype == np.float16 else clamped.astype(np.float32)


def _iter_update_blocks(parent: Tensors, trained: Tensors) -> Iterator[tuple[FloatArray, Float64Array]]:
    """Yield each block of the parent with its update, in float64 so that squares cannot overflow."""
    for new, old in blocks([trained, parent], _BLOCK_SIZE):
        yield old, new.astype(np.float64) - old.astype(np.float64)


def _sample_normals(count: int) -> Float64Array:
    """Draw standard normal numbers from the operating system's CSPRNG (Box and Muller 1958)."""
    pairs = (count + 1) // 2
    stream = os.urandom(16 * pairs)
    integers = np.frombuffer(stream, dtype="<u8") >> np.uint64(64 - _UNIFORM_BITS)
    # Uniform in (0, 1], to avoid log(0).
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
