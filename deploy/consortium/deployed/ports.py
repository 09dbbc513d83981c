"""Reservation of TCP ports for servers that start later, shared by the run and the tests."""

import errno
import random
import socket

# Below Linux's ephemeral range (32768 and up). A port from that range can be given to any outgoing
# connection before its server starts, or while the server restarts.
PORTS = range(20_000, 30_000)


def reserve_port(candidates: range = PORTS) -> int:
    """Return a free loopback port that no other caller gets while this process runs.

    Args:
        candidates: The ports to choose from.

    Raises:
        OSError: All candidates are in use or reserved.
    """
    for port in random.Random().sample(candidates, len(candidates)):
        with socket.socket(socket.AF_UNIX) as reservation, socket.socket() as probe:
            try:
                # An abstract socket is a lock between processes that the kernel releases on exit.
                reservation.bind(f"\0collegium-port-{port}")
                probe.bind(("127.0.0.1", port))
            except OSError as error:
                if error.errno == errno.EADDRINUSE:
                    continue
                raise
            reservation.detach()
            return port
    raise OSError(errno.EADDRINUSE, f"all ports from {candidates[0]} to {candidates[-1]} are in use")
