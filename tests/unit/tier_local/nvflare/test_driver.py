"""Registration of the transport drivers."""

from pathlib import Path

import pytest
from nvflare.fuel.f3 import communicator
from nvflare.fuel.f3.drivers.tcp_driver import TcpDriver

from tier_local.nvflare.driver import register_driver
from tier_local.nvflare.provisioning.kit import Kit, KitRole


@pytest.fixture(autouse=True)
def _no_drivers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(communicator.driver_mgr, "drivers", {})
    monkeypatch.setattr(communicator, "driver_loaded", False)


@pytest.mark.parametrize("role", [KitRole.SERVER, KitRole.SITE])
def test_no_other_driver_can_be_used(role: KitRole, tmp_path: Path) -> None:
    register_driver(Kit(tmp_path, role, "one"), "job")
    modules = {scheme: driver.__module__ for scheme, driver in communicator.driver_mgr.drivers.items()}
    assert modules == dict.fromkeys(("tcp", "stcp"), register_driver.__module__)
    assert communicator.driver_loaded


def test_a_late_registration_fails(tmp_path: Path) -> None:
    """NVFlare would only log it, and serve removed hospitals with its own driver."""
    communicator.driver_mgr.register(TcpDriver)
    with pytest.raises(RuntimeError):
        register_driver(Kit(tmp_path, KitRole.SERVER, "one"), "main")
