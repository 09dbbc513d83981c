"""Assertions on error codes."""

import pytest

from contracts.errors import InvalidAdapterError


def raises_invalid_adapter(*codes: str, match: str | None = None) -> pytest.RaisesExc[InvalidAdapterError]:
    """Expect an `InvalidAdapterError` with one of these codes."""
    return pytest.RaisesExc(InvalidAdapterError, match=match, check=lambda error: error.code in codes)
