"""Port reservations, against the kernel and other processes."""

import errno
import socket
import subprocess
import sys

import pytest

from deploy.consortium.deployed.ports import reserve_port

FIRST_EPHEMERAL_PORT = 32768


def reserve_in_another_process(candidates: range) -> int | None:
    script = f"from deploy.consortium.deployed.ports import reserve_port; print(reserve_port({candidates}))"
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, timeout=60, check=False)
    return int(result.stdout) if result.returncode == 0 else None


def test_a_server_can_use_the_port_but_outgoing_connections_cannot_get_it() -> None:
    port = reserve_port()
    socket.create_server(("127.0.0.1", port)).close()
    assert port < FIRST_EPHEMERAL_PORT


def test_a_reservation_lasts_as_long_as_its_process() -> None:
    # Outside the default range, which parallel tests use.
    port = reserve_in_another_process(range(19_000, 20_000))
    assert port is not None
    assert reserve_port(range(port, port + 1)) == port
    assert reserve_in_another_process(range(port, port + 1)) is None


def test_a_port_in_use_is_not_reserved() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with pytest.raises(OSError, match=str(port)) as raised:
            reserve_port(range(port, port + 1))
    assert raised.value.errno == errno.EADDRINUSE
