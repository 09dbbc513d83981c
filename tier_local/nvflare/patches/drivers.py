"""Limits NVFlare to TCP, the only transport that Collegium's kits use.

Replaces: the search for drivers in `communicator.load_comm_drivers`.

Why: NVFlare imports its HTTP and gRPC drivers when a process first connects. That costs half a second in
every server, site and job process, and in each of the node's logins.

Tests: `tests/integration/tier_local/nvflare/runners/test_production.py`.
"""

from nvflare.fuel.f3 import communicator
from nvflare.fuel.f3.drivers.tcp_driver import TcpDriver

from collegium.common.system.patching import patch


def load_only_tcp_driver() -> None:
    """Register NVFlare's TCP driver, and keep NVFlare from importing its other drivers. Idempotent."""
    if not communicator.driver_mgr.drivers:
        communicator.driver_mgr.register(TcpDriver)
    skip_driver_search()


def skip_driver_search() -> None:
    """Make NVFlare use only the drivers that are registered."""
    patch(communicator, "driver_loaded", "ab0d033e2a2d").replace(True)
