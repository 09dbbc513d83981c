"""Simulated hosts: isolated from the machine, reachable by address and silent when partitioned."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.flower_rig import until
from tests.support.network_hosts import Host, NetworkHosts

pytestmark = pytest.mark.usefixtures("namespaces")

PORT = 7000
DEADLINE_S = 20.0
SILENCE_S = 0.3
"""Longer than any delivery between two hosts on one machine takes."""

# Creates hosts, starts a process on one of them, prints both pids and waits to be killed.
HOST_CREATOR = """
import subprocess, sys, time
from tests.support.network_hosts import NetworkHosts
with NetworkHosts.create("left", "right") as hosts:
    with hosts["left"].entered():
        child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
    print(child.pid, flush=True)
    time.sleep(600)
"""


@contextmanager
def listening(host: Host) -> Iterator[socket.socket]:
    with host.entered():
        listener = socket.create_server((host.address, PORT))
    listener.settimeout(DEADLINE_S)
    with listener:
        yield listener


def connect(source: Host, target: Host, timeout_s: float = DEADLINE_S) -> socket.socket:
    with source.entered():
        return socket.create_connection((target.address, PORT), timeout_s)


def read_namespace(process: int | str) -> str:
    return os.readlink(f"/proc/{process}/ns/net")


def test_each_host_has_its_own_address() -> None:
    with NetworkHosts.create("left", "right") as hosts, listening(hosts["left"]) as listener:
        with connect(hosts["right"], hosts["left"]):
            connection, (address, _) = listener.accept()
            connection.close()
        assert address == hosts["right"].address != hosts["left"].address


def test_hosts_cannot_reach_the_machine() -> None:
    with NetworkHosts.create("left", "right") as hosts, listening(hosts["left"]) as listener:
        # The machine's own network may accept any address; the host must not see that network.
        with suppress(OSError), socket.create_connection(listener.getsockname(), SILENCE_S):
            pass
        listener.settimeout(SILENCE_S)
        with pytest.raises(TimeoutError):
            listener.accept()
        with (
            socket.create_server(("127.0.0.1", 0)) as here,
            hosts["left"].entered(),
            pytest.raises(ConnectionRefusedError),
        ):
            socket.create_connection(here.getsockname(), DEADLINE_S)


def test_partitioned_host_is_silent_and_recovers() -> None:
    """No connection is reset, data sent meanwhile arrives afterwards, and other hosts are unaffected."""
    with NetworkHosts.create("left", "right", "other") as hosts, listening(hosts["left"]) as listener:
        with connect(hosts["right"], hosts["left"]) as caller:
            accepted_socket, _ = listener.accept()
            with accepted_socket:
                hosts.cut("right")
                caller.sendall(b"request")
                accepted_socket.sendall(b"reply")
                for end in (caller, accepted_socket):
                    end.settimeout(SILENCE_S)
                    with pytest.raises(TimeoutError):
                        end.recv(1)
                    end.settimeout(DEADLINE_S)
                for source, target in (("right", "left"), ("other", "right")):
                    with pytest.raises(TimeoutError):
                        connect(hosts[source], hosts[target], SILENCE_S)
                connect(hosts["other"], hosts["left"]).close()
                assert not hosts.has_caught_up("right")
                assert not hosts.has_caught_up("left")
                assert hosts.has_caught_up("other")
                hosts.heal("right")
                assert (accepted_socket.recv(10), caller.recv(10)) == (b"request", b"reply")
                until(lambda: hosts.has_caught_up("right"), DEADLINE_S, "all to be acknowledged")
        connect(hosts["right"], hosts["left"]).close()


def test_partitioning_and_healing_can_be_repeated() -> None:
    with NetworkHosts.create("left", "right") as hosts, listening(hosts["left"]):
        hosts.cut("left")
        hosts.cut("left")
        hosts.heal("left")
        hosts.heal("left")
        connect(hosts["right"], hosts["left"]).close()


def test_process_started_on_a_host_runs_in_its_namespace() -> None:
    machine = read_namespace("thread-self")
    with NetworkHosts.create("left", "right") as hosts:
        with hosts["left"].entered():
            host = read_namespace("thread-self")
            child = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
        with child:
            assert read_namespace(child.pid) == host != machine
            child.communicate(b"\n")
    assert read_namespace("thread-self") == machine


def test_killed_hosts_leave_only_their_running_processes() -> None:
    with subprocess.Popen([sys.executable, "-c", HOST_CREATOR], stdout=subprocess.PIPE) as maker:
        assert maker.stdout is not None
        child = int(maker.stdout.readline())
        namespace = read_namespace(child)
        maker.kill()
    try:
        assert namespace != read_namespace("self")
        assert processes_in(namespace) == [child]
    finally:
        os.kill(child, signal.SIGKILL)
    until(lambda: processes_in(namespace) == [], DEADLINE_S, "the host's last process to be gone")


def processes_in(namespace: str) -> list[int]:
    found = []
    for folder in Path("/proc").iterdir():
        if folder.name.isdigit():
            try:
                if read_namespace(folder.name) == namespace:
                    found.append(int(folder.name))
            except OSError:
                continue
    return found
