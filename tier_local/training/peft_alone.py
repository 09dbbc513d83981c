"""PEFT without what it would load beside itself.

Where bitsandbytes is installed, PEFT loads it, and with it torch's compiler: when it is imported, and again
when it looks which of its layers fits a model's. That is two of seven seconds, in every process that learns
or measures. Only a base in 4 bits needs it, and ``language_model`` has loaded it by then.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

_ASIDE = "bitsandbytes"


@contextmanager
def without_bitsandbytes() -> Iterator[None]:
    """Inside, PEFT finds no bitsandbytes, if nothing has loaded it before."""
    if _ASIDE in sys.modules:
        yield
        return
    # None is Python's own way to say that there is no such module.
    sys.modules[_ASIDE] = None  # type: ignore[assignment]
    try:
        _look_again()
        yield
    finally:
        del sys.modules[_ASIDE]
        _look_again()


def _look_again() -> None:
    """PEFT looks once and remembers, and the next model may be in 4 bits."""
    from peft import import_utils

    import_utils.is_bnb_available.cache_clear()
    import_utils.is_bnb_4bit_available.cache_clear()


with without_bitsandbytes():
    import peft

__all__ = ["peft", "without_bitsandbytes"]
