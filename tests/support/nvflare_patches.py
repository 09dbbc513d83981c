"""Restores NVFlare after tests that apply the patches in-process."""

import logging
from functools import partial

import pytest
from nvflare.fuel.utils.fobs import fobs

from collegium.common.system import patching


def restore_nvflare(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have `monkeypatch` undo every patch that is applied from now on."""
    monkeypatch.setattr(patching, "setattr", partial(monkeypatch.setattr, raising=False), raising=False)
    monkeypatch.setattr(logging, "_logRecordFactory", logging.getLogRecordFactory())
    for name, decomposer in list(fobs._decomposers.items()):
        monkeypatch.setitem(fobs._decomposers, name, decomposer)
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.setenv(name, "")
