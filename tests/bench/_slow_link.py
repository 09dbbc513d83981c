"""Slow links between network namespaces, made of TCP proxies because a kernel may lack `netem`.

Use this only inside `run_isolated`, which grants the rights to create namespaces and ends their processes.
"""

import queue
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from deploy.consortium.deployed.hosts import LOOPBACK_ADDRESS, Host

BYTES_PER_S, ROUND_TRIP_S = 100e6 / 8, 0.05
_READ_BYTES = 1 << 17
_BUFFERED_READS = 16
"""Per connection. Several times what the link holds in a round trip, so that this never slows it."""
_LISTEN = (
    "import socket, sys; listener = socket.create_server((sys.argv[1], int(sys.argv[2]))); "
    "socket.send_fds(socket.socket(fileno=0), [b'.'], [listener.fileno()])"
)


class RemoteMachine:
    """A network namespace that reaches some ports of this one at the same address, over one slow link.

    Attributes:
        host: Runs a command on the machine.
    """

    def __init__(self, *ports: int) -> None:
        script = 'PATH="$PATH:/usr/sbin" ip link set lo up && echo up && exec sleep infinity'
        self._holder = subprocess.Popen(["unshare", "--net", "sh", "-c", script], stdout=subprocess.PIPE)
        if not (self._holder.stdout and self._holder.stdout.readline()):
            raise RuntimeError("cannot create a network namespace")
        self.host = Host(command_prefix=("nsenter", f"--net=/proc/{self._holder.pid}/ns/net"))
        self._uplink, self._downlink = _Direction(), _Direction()
        for port in ports:
            _start_thread(self._forward, self._listen(port), port)

    def _listen(self, port: int) -> socket.socket:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            command = self.host.command([sys.executable, "-c", _LISTEN, LOOPBACK_ADDRESS, str(port)])
            subprocess.run(command, stdin=theirs.fileno(), check=True)
            _, (descriptor,), _, _ = socket.recv_fds(ours, 1, 1)
        return socket.socket(fileno=descriptor)

    def _forward(self, listener: socket.socket, port: int) -> None:
        while True:
            _start_thread(self._connect, listener.accept()[0], port)

    def _connect(self, remote: socket.socket, port: int) -> None:
        with suppress(OSError), remote, socket.create_connection((LOOPBACK_ADDRESS, port)) as local:
            for end in (remote, local):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # TCP's handshake.
            time.sleep(ROUND_TRIP_S)
            upload = _start_thread(self._uplink.carry, remote, local)
            self._downlink.carry(local, remote)
            upload.join()


class _Direction:
    """One direction of a link, whose rate all connections share."""

    def __init__(self) -> None:
        self._lock, self._free_s = threading.Lock(), 0.0

    def carry(self, source: socket.socket, sink: socket.socket) -> None:
        """Copy a stream until it ends, delivering each piece when it would arrive."""
        in_flight: queue.Queue[tuple[float, bytes] | None] = queue.Queue(_BUFFERED_READS)
        delivery = _start_thread(_deliver, in_flight, sink)
        with suppress(OSError):
            while data := source.recv(_READ_BYTES):
                with self._lock:
                    sent_s = self._free_s = max(self._free_s, time.monotonic()) + len(data) / BYTES_PER_S
                in_flight.put((sent_s + ROUND_TRIP_S / 2, data))
                # Wait for the turn to send, so that a short message never queues behind a whole download.
                time.sleep(max(0.0, sent_s - time.monotonic() - ROUND_TRIP_S / 2))
        in_flight.put(None)
        delivery.join()


def _deliver(in_flight: "queue.Queue[tuple[float, bytes] | None]", sink: socket.socket) -> None:
    for arrival_s, data in iter(in_flight.get, None):
        time.sleep(max(0.0, arrival_s - time.monotonic()))
        with suppress(OSError):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


def _start_thread(target: Callable[..., object], *arguments: object) -> threading.Thread:
    (thread := threading.Thread(target=target, args=arguments, daemon=True)).start()
    return thread
