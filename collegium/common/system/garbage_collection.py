"""Garbage collector settings for Collegium's own processes. Library code must not apply them."""

import atexit
import gc

_DEFAULT_THRESHOLDS = gc.get_threshold()
_FULL_COLLECTION_THRESHOLD = 200
"""Collections of the middle generation between two full ones. Python's default is 10."""


def reduce_full_collections() -> None:
    """Make full garbage collections rare, and skip those at exit. Call this before the slow imports.

    While PyTorch and Transformers load, full collections scan the growing libraries again and again and find
    nothing. Short-lived reference cycles are still collected as often as before.
    """
    gc.set_threshold(*_DEFAULT_THRESHOLDS[:2], _FULL_COLLECTION_THRESHOLD)
    atexit.register(gc.freeze)


def restore_full_collections() -> None:
    """Restore Python's default after start-up, in a long-running process that handles large messages."""
    gc.set_threshold(*_DEFAULT_THRESHOLDS)
