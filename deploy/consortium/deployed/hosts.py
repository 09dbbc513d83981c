"""The hosts of the run's processes; by default, all use this machine's loopback interface.

``tests/network`` gives each party its own network namespace, with an address and a command prefix that enters
the namespace.
"""

import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

LOOPBACK_ADDRESS = "127.0.0.1"
_CONNECT_TIMEOUT_S = 1.0
_CONNECT_SCRIPT = (
    "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), float(sys.argv[3]))"
)


@dataclass(frozen=True)
class Host:
    """The address at which others reach a host, and the prefix that runs a command on it."""

    address: str = LOOPBACK_ADDRESS
    command_prefix: tuple[str, ...] = ()

    def command(self, command: Sequence[str | Path]) -> list[str]:
        """Return the command line that runs ``command`` on this host."""
        return [*self.command_prefix, *(str(part) for part in command)]

    def accepts_connections(self, port: int, address: str | None = None) -> bool:
        """Return whether a TCP connection from the host to one of its own ports succeeds.

        Args:
            port: The port to probe.
            address: The local address to probe; by default, ``self.address``.
        """
        address = address or self.address
        if self.command_prefix:
            probe = [
                sys.executable,
                "-I",
                "-S",
                "-c",
                _CONNECT_SCRIPT,
                address,
                str(port),
                str(_CONNECT_TIMEOUT_S),
            ]
            return subprocess.run(self.command(probe), capture_output=True, check=False).returncode == 0
        try:
            socket.create_connection((address, port), _CONNECT_TIMEOUT_S).close()
        except OSError:
            return False
        return True


THIS_MACHINE = Host()


@dataclass(frozen=True)
class Hosts:
    """The hosts of the hub (with the chain), of the networks and of the hospitals."""

    hub: Host = THIS_MACHINE
    networks: Mapping[str, Host] = field(default_factory=dict)
    hospitals: Mapping[tuple[str, str], Host] = field(default_factory=dict)
    """By network name and hospital name."""

    def network(self, name: str) -> Host:
        """Return the host of a network's node and NVFlare server."""
        return self.networks.get(name, THIS_MACHINE)

    def hospital(self, network: str, name: str) -> Host:
        """Return the host of a hospital."""
        return self.hospitals.get((network, name), THIS_MACHINE)
