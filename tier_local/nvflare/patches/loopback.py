"""Fits a site's NVFlare processes to their sandbox, which has only TCP on some loopback ports.

Replaces: the range of ports in `net_utils`, and `authenticator._get_client_ip`.

Why: NVFlare listens for its job processes on any port above 1024. It also opens a UDP socket to find the
machine's address in the hospital's network, and tells that to the server.

Tests: `tests/integration/tier_local/nvflare/runners/test_production.py`.
"""

from nvflare.fuel.f3.drivers import net_utils
from nvflare.private.fed import authenticator

from collegium.common.system.patching import patch
from collegium.common.system.relay import LOOPBACK
from collegium.common.system.sandbox import loopback_ports


def keep_to_loopback() -> None:
    """Make NVFlare use only the sockets that a loopback-only sandbox allows."""
    ports = loopback_ports()
    patch(net_utils, "LO_PORT", "e3ec0412786b").replace(ports[0])
    patch(net_utils, "HI_PORT", "3f2972ef726c").replace(ports[-1])
    patch(authenticator, "_get_client_ip", "e20ca2b95d46").replace(lambda: LOOPBACK)
