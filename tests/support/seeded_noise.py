"""Repeatable privacy noise and sampling. The product has no seed for them, on purpose."""

import os
import random
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from tier_local.privacy import noise

_GENERATOR = random.Random()
# Forked children would otherwise all draw the same noise.
os.register_at_fork(after_in_child=_GENERATOR.seed)


@contextmanager
def seed_noise(seed: int | str) -> Iterator[None]:
    """Make this process's noise and Poisson samples depend only on the seed."""
    _GENERATOR.seed(seed)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(noise, "os", SimpleNamespace(urandom=_GENERATOR.randbytes))
        patch.setattr(noise, "secrets", SimpleNamespace(SystemRandom=lambda: _GENERATOR))
        yield
