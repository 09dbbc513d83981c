"""Fixtures of the tests that install plugins."""

import os

import pytest


@pytest.fixture(autouse=True)
def _lock_for_this_platform(monkeypatch: pytest.MonkeyPatch) -> None:
    """Save six runs of pip for each lock, unless `DEEP=1`. `test_plugin_lock` covers the other platforms."""
    if os.environ.get("COLLEGIUM_DEEP") != "1":
        monkeypatch.setattr("tier_local.learning.plugins.environment._MACHINES", ())
