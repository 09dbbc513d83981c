"""Secret randomness for differential privacy.

Every value comes from the operating system's CSPRNG. There is no seed that could leak, or that a checkpoint
or a backup could make a site use twice.
"""

import os
import secrets
from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

Patients = Sequence[Sequence[int]]
"""For each unit of privacy, the indices of its examples."""

_MANTISSA_BITS = 53


def sample_gaussian(count: int, std: float) -> NDArray[np.float64]:
    """Draw `count` values from N(0, std²) (Box and Muller 1958)."""
    first, second = _sample_uniform(count + count % 2).reshape(2, -1)
    radii, angles = std * np.sqrt(-2 * np.log(first)), 2 * np.pi * second
    return np.concatenate([radii * np.cos(angles), radii * np.sin(angles)])[:count]


def sample_patients(patients: Patients, rate: float, max_records: int) -> list[list[int]]:
    """Include each patient independently (Poisson sampling), with up to `max_records` random examples."""
    drawn = (patients[index] for index in np.flatnonzero(_sample_uniform(len(patients)) <= rate).tolist())
    return [sorted(secrets.SystemRandom().sample(each, min(len(each), max_records))) for each in drawn]


def sample_index(size: int) -> int:
    """Draw an integer uniformly from 0 to `size` - 1."""
    return secrets.SystemRandom().randrange(size)


def _sample_uniform(count: int) -> NDArray[np.float64]:
    """Draw from (0, 1], whose logarithm is finite."""
    integers = np.frombuffer(os.urandom(8 * count), dtype=np.uint64) >> np.uint64(64 - _MANTISSA_BITS)
    return (integers.astype(np.float64) + 1) / 2.0**_MANTISSA_BITS
