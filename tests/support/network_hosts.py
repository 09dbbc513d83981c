"""Simulated hosts on one machine, connected by a network that can be partitioned.

Each host is a Linux network namespace attached to a router namespace, isolated from the machine's own
network. Cutting a host off makes the router silently drop its packets in both directions, with no resets and
no ICMP errors. This is the harshest kind of partition: only timeouts detect it.

The namespaces are anonymous. This process holds them open, and the kernel removes each one when this process
and the last process inside it have exited.

Needs Linux, root and ``ip`` (iproute2); ``unavailable_reason`` says what is missing.

``python -m tests.support.network_hosts NAMESPACE_FILE COMMAND…`` runs a command on a host. Unlike
``nsenter``, it can be started as a fork, and then runs a Python command in place.
"""

import ctypes
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from collegium.common.system import forking

_CLONE_NEWNET = 0x40000000
_THIS_THREADS_NAMESPACE = "/proc/thread-self/ns/net"
_FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
_CONNECTIONS = Path("/proc/thread-self/net/tcp")
_ESTABLISHED = "01"
_IP_TIMEOUT_S = 30.0


@dataclass(frozen=True)
class Host:
    """A host's address, and the file descriptor of its namespace."""

    name: str
    address: str
    namespace: int

    @property
    def namespace_file(self) -> str:
        """The path of the namespace, valid while this process lives."""
        return _path(self.namespace)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Move the calling thread, and the sockets, processes and threads that it creates, to this host."""
        with _entered(self.namespace):
            yield


class NetworkHosts:
    """Some hosts that reach one another, until one is cut off."""

    def __init__(self, router: int, hosts: Sequence[Host]) -> None:
        """Use ``create`` instead."""
        self._router = router
        self._hosts = {host.name: host for host in hosts}
        self._cut: set[str] = set()

    @classmethod
    @contextmanager
    def create(cls, *names: str) -> Iterator["NetworkHosts"]:
        """Create the named hosts. They disappear on exit, once their last process has ended."""
        namespaces: list[int] = []
        try:
            for _ in range(1 + len(names)):
                namespaces.append(_new_namespace())
            router, *others = namespaces
            hosts = [
                Host(name, _address(number, 2), namespace)
                for number, (name, namespace) in enumerate(zip(names, others, strict=True))
            ]
            _connect(router, hosts)
            yield cls(router, hosts)
        finally:
            for namespace in namespaces:
                os.close(namespace)

    def __getitem__(self, name: str) -> Host:
        return self._hosts[name]

    def cut(self, name: str) -> None:
        """Drop all packets to and from a host, including those of open connections."""
        if name not in self._cut:
            self._change_rules("add", name)
            self._cut.add(name)

    def heal(self, name: str) -> None:
        """Reconnect a host."""
        if name in self._cut:
            self._change_rules("del", name)
            self._cut.remove(name)

    def has_caught_up(self, name: str) -> bool:
        """Return whether no unacknowledged data is in flight to or from a host.

        TCP retransmits with exponential backoff, so recovery can take as long as the partition did, up to
        two minutes.
        """
        address = self._hosts[name].address
        return not any(
            connection.unacknowledged_bytes
            for host in self._hosts.values()
            for connection in _connections(host)
            if address in (connection.here, connection.there)
        )

    def _change_rules(self, change: str, name: str) -> None:
        address = self._hosts[name].address
        _ip(self._router, [f"rule {change} {way} {address} priority 1 blackhole" for way in ("from", "to")])


@dataclass(frozen=True)
class _Connection:
    """An established TCP connection, as one of its ends sees it."""

    here: str
    there: str
    unacknowledged_bytes: int


def _connections(host: Host) -> list[_Connection]:
    with host.entered():
        _, *lines = _CONNECTIONS.read_text().splitlines()
    found = []
    for line in lines:
        _, here, there, state, queues, *_ = line.split()
        if state == _ESTABLISHED:
            waiting = int(queues.partition(":")[0], 16)
            found.append(_Connection(_address_in(here), _address_in(there), waiting))
    return found


def _address_in(field: str) -> str:
    """Parse an address from /proc/net/tcp, which is in host byte order."""
    return socket.inet_ntoa(int(field.partition(":")[0], 16).to_bytes(4, sys.byteorder))


def unavailable_reason() -> str | None:
    """Return why hosts cannot be created on this machine, or None if they can."""
    if sys.platform != "linux":
        return "network namespaces need Linux"
    if os.geteuid() != 0:
        return "network namespaces need root"
    if shutil.which("ip") is None:
        return "there is no 'ip' (Debian's package iproute2)"
    try:
        os.close(_new_namespace())
    except OSError as error:
        return f"root may not make network namespaces here: {error.strerror}"
    return None


def _connect(router: int, hosts: Sequence[Host]) -> None:
    """Connect every host to the router with a veth pair, an address and a default route."""
    ends = [f"to-{number}" for number in range(len(hosts))]
    at_router = ["link set lo up"]
    for number, (host, end) in enumerate(zip(hosts, ends, strict=True)):
        at_router += [
            f"link add {end} type veth peer name cable netns {_path(host.namespace)}",
            f"address add {_address(number, 1)}/24 dev {end}",
            f"link set {end} up",
        ]
    _ip(router, at_router)
    for number, host in enumerate(hosts):
        _ip(
            host.namespace,
            [
                "link set lo up",
                f"address add {host.address}/24 dev cable",
                "link set cable up",
                f"route add default via {_address(number, 1)}",
            ],
        )
    with _entered(router):
        # The setting applies to the namespace of the thread that writes it.
        _FORWARDING.write_text("1")


def _ip(namespace: int, lines: Sequence[str]) -> None:
    with _entered(namespace):
        done = subprocess.run(
            ["ip", "-batch", "-"],
            input="".join(f"{line}\n" for line in lines),
            capture_output=True,
            text=True,
            timeout=_IP_TIMEOUT_S,
            check=False,
        )
    if done.returncode != 0:
        raise RuntimeError(f"ip: {done.stderr}of\n{lines}")


def _address(number: int, host: int) -> str:
    return f"10.77.{number}.{host}"


def _path(namespace: int) -> str:
    return f"/proc/{os.getpid()}/fd/{namespace}"


def _new_namespace() -> int:
    """Create a namespace and return its descriptor, in another thread so that this one does not move."""
    with ThreadPoolExecutor(1) as executor:
        return executor.submit(_leave_for_a_new_one).result()


def _leave_for_a_new_one() -> int:
    if _C_LIBRARY.unshare(_CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "unshare: no new network namespace")
    return os.open(_THIS_THREADS_NAMESPACE, os.O_RDONLY | os.O_CLOEXEC)


@contextmanager
def _entered(namespace: int) -> Iterator[None]:
    outside = os.open(_THIS_THREADS_NAMESPACE, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _enter(namespace)
        try:
            yield
        finally:
            _enter(outside)
    finally:
        os.close(outside)


def _enter(namespace: int) -> None:
    if _C_LIBRARY.setns(namespace, _CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns: the network namespace cannot be entered")


_C_LIBRARY = ctypes.CDLL(None, use_errno=True)

if __name__ == "__main__":
    _enter(os.open(sys.argv[1], os.O_RDONLY | os.O_CLOEXEC))
    forking.execute([shutil.which(sys.argv[2]) or sys.argv[2], *sys.argv[3:]], os.environ)
