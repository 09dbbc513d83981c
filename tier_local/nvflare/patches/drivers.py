"""Limits NVFlare to its TCP driver, the only one that Collegium's kits use.

Replaces: the search for drivers in `communicator.load_comm_drivers`.

Why: NVFlare imports its HTTP and gRPC drivers when a process first connects. That costs half a second in
every server, site and job process, and in each of the node's logins.

Tests: `tests/integration/tier_local/runners/test_production.py`.
"""

from nvflare.fuel.f3 import communicator
from nvflare.fuel.f3.drivers.tcp_driver import TcpDriver


def load_only_tcp_driver() -> None:
    """Register NVFlare's TCP driver, and keep NVFlare from importing its other drivers. Idempotent."""
    if not communicator.driver_mgr.drivers:
        communicator.driver_mgr.register(TcpDriver)
    communicator.driver_loaded = True
