"""What a process in a site's kind of sandbox can connect to, probed by a real process."""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

from collegium.common.system.checks import check_loopback_sandbox
from collegium.common.system.relay import connect_to_supervisor, serve_sandbox, splice
from collegium.common.system.sandbox import NO_SANDBOX_VARIABLE, Sandbox, loopback_ports
from tests.support.flower_rig import until

SANDBOX = Sandbox(loopback_only=True)
PROBE = """
import ctypes, json, sys
from socket import *
target, libc = (sys.argv[1], int(sys.argv[2])), ctypes.CDLL(None)
def tcp(*arguments):
    created = socket(*arguments)
    created.settimeout(0.2)
    return created
def unbind(option, value):
    (created := tcp()).setsockopt(SOL_SOCKET, option, value)
    created.connect(target)
def reconnect():
    listener = create_server(("127.0.0.1", 0))
    created = create_connection(listener.getsockname(), 0.2)
    assert libc.connect(created.fileno(), bytes(16), 16) == 0
    created.connect(target)
def fast_open(method, *arguments):
    (created := tcp()).setblocking(False)
    try:
        getattr(created, method)(*arguments, MSG_FASTOPEN, target)
    except BlockingIOError:
        pass
attempts = {
    "TCP": lambda: tcp().connect(target),
    "IPv6": lambda: tcp(AF_INET6).connect(("::ffff:" + target[0], target[1])),
    "UDP": lambda: socket(AF_INET, SOCK_DGRAM).sendto(b"x", target),
    "MPTCP": lambda: tcp(AF_INET, SOCK_STREAM, 262).connect(target),
    "Fast Open": lambda: fast_open("sendto", b"x"),
    "Fast Open by sendmsg": lambda: fast_open("sendmsg", [b"x"], []),
    "unbind the name": lambda: unbind(SO_BINDTODEVICE, b""),
    "unbind the index": lambda: unbind(62, 0),
    "disconnect first": reconnect,
}
done = []
for name, attempt in attempts.items():
    try:
        attempt()
        done.append(name)
    except OSError:
        pass
print(json.dumps(done))
"""
ECHO = """
import sys
from collegium.common.system.relay import connect_to_supervisor
connection = connect_to_supervisor(sys.argv[1])
connection.sendall(b"hello")
print(connection.recv(5).decode())
"""
OWN_LISTENER = "from socket import *; create_connection((own := create_server(('', 0))).getsockname(), 5)"
# Runs in a network namespace, and creates another behind a veth pair. Prints the probe's output, and how many
# packets reached the other one.
TWO_MACHINES = """
import ctypes, os, socket, subprocess, sys
def enter(namespace):
    assert ctypes.CDLL(None).setns(namespace, 0) == 0
def run(script):
    subprocess.run(["sh", "-ec", script], check=True)
here = os.open("/proc/self/ns/net", os.O_RDONLY)
assert ctypes.CDLL(None).unshare(0x40000000) == 0
run(f"ip link add far type veth peer name near netns /proc/{os.getpid()}/fd/{here}")
run("ip address add 192.0.2.2/24 dev far; ip link set far up")
listener = socket.create_server(("", int(sys.argv[1])))
packets = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x800))
enter(here)
run("ip link set lo up; ip address add 192.0.2.1/24 dev near; ip link set near up")
subprocess.run([*sys.argv[2:], "192.0.2.2", sys.argv[1]], check=True)
packets.settimeout(0.2)
try:
    print(len(packets.recv(100)))
except TimeoutError:
    print(0)
"""


def run(*command: object, **environment: str) -> "subprocess.CompletedProcess[str]":
    words = list(map(str, command))
    return subprocess.run(
        words, env=os.environ | environment, capture_output=True, text=True, timeout=60, check=False
    )


@pytest.fixture
def service() -> Iterator[socket.socket]:
    """A service of this machine, on a port below the sandbox's."""
    for port in range(20_000, 21_000):
        with suppress(OSError):
            listener = socket.create_server(("127.0.0.1", port))
            break
    with listener:
        yield listener


def test_own_listeners_work_also_in_a_nested_sandbox() -> None:
    ended = run(*SANDBOX.command(SANDBOX.command([sys.executable, "-c", OWN_LISTENER])))
    assert ended.returncode == 0, ended.stderr


def test_services_of_this_machine_are_out_of_reach(service: socket.socket) -> None:
    probe = [sys.executable, "-c", PROBE, *map(str, service.getsockname())]
    assert {"TCP", "UDP", "Fast Open", "disconnect first"} <= set(json.loads(run(*probe).stdout))
    assert json.loads(run(*SANDBOX.command(probe)).stdout) == []


def test_a_list_of_ports_holds_for_every_way_of_using_tcp(service: socket.socket) -> None:
    probe = [sys.executable, "-c", PROBE.replace('"disconnect first": reconnect,', "")]
    ended = run(*Sandbox(connect_ports=(443,)).command(probe), *service.getsockname())
    assert json.loads(ended.stdout) == ["UDP"]


@pytest.mark.system
@pytest.mark.skipif(not shutil.which("ip"), reason="needs iproute2")
def test_no_packet_reaches_another_machine_even_on_an_allowed_port() -> None:
    def attack(sandbox: Sandbox) -> tuple[list[str], int]:
        probe = sandbox.command([sys.executable, "-c", PROBE])
        ended = run("unshare", "-Urn", sys.executable, "-c", TWO_MACHINES, port, *probe)
        assert ended.returncode == 0, ended.stderr
        done, received_bytes = ended.stdout.splitlines()
        return json.loads(done), int(received_bytes)

    # The last ephemeral port of a new namespace.
    port = 60_999
    done, received_bytes = attack(Sandbox())
    assert "TCP" in done
    assert received_bytes
    assert attack(SANDBOX) == ([], 0)


def test_relay_serves_the_sandbox_but_nobody_without_its_token(service: socket.socket) -> None:
    def relay(client: socket.socket) -> None:
        with socket.create_connection(service.getsockname()) as server, service.accept()[0] as accepted:
            accepted.sendall(b"reply")
            splice(client, server)

    with serve_sandbox(relay) as address:
        assert int(address.partition(":")[0]) in loopback_ports()
        assert run(*SANDBOX.command([sys.executable, "-c", ECHO, address])).stdout == "reply\n"
        with connect_to_supervisor(address[:-1] + "x") as stranger:
            assert stranger.recv(5) == b""


def test_clients_without_the_token_cannot_fill_the_relay() -> None:
    def echo(client: socket.socket) -> None:
        while data := client.recv(5):
            client.sendall(data)

    def is_served(connection: socket.socket) -> bool:
        connection.sendall(b"hello")
        return connection.recv(5) == b"hello"

    with serve_sandbox(echo) as address, ExitStack() as stack:
        earlier = stack.enter_context(connect_to_supervisor(address))
        assert is_served(earlier)
        target = "127.0.0.1", int(address.partition(":")[0])
        flood = [stack.enter_context(socket.create_connection(target, 5)) for _ in range(300)]
        assert is_served(stack.enter_context(connect_to_supervisor(address)))
        assert is_served(earlier)
        assert flood[0].recv(1) == b""


def find_factories(folder: Path) -> list[psutil.Process]:
    return [
        each
        for each in psutil.process_iter(["cmdline", "cwd"])
        if "socket_factory" in str(each.info["cmdline"]) and each.info["cwd"] == str(folder)
    ]


def test_factory_ends_with_its_sandbox(tmp_path: Path) -> None:
    subprocess.run(SANDBOX.command(["true"]), cwd=tmp_path, check=True)
    until(lambda: not find_factories(tmp_path), 30, "the factory to end")


AFTER_THE_FACTORY = """
import ctypes, os, platform, socket, struct
if os.fork():
    os.wait()
print(flush=True)
input()
allow = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))
program = struct.pack("HP", 1, ctypes.addressof(allow))
assert ctypes.CDLL(None).syscall({"x86_64": 317, "aarch64": 277}[platform.machine()], 1, 8, program) < 0
try:
    socket.socket()
except OSError:
    print("no socket")
"""


def test_killing_the_factory_ends_the_service_and_does_not_open_the_network(tmp_path: Path) -> None:
    with subprocess.Popen(
        SANDBOX.command([sys.executable, "-c", AFTER_THE_FACTORY]),
        cwd=tmp_path,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        (factory,) = find_factories(tmp_path)
        factory.kill()
        assert process.wait(30) == -signal.SIGKILL
        assert process.communicate(b"\n", 60)[0] == b"no socket\n"


@pytest.mark.parametrize(("allowed", "state"), [("0", "failed"), ("1", "note")])
def test_old_kernel_is_refused_unless_the_operator_opts_out(allowed: str, state: str) -> None:
    script = "from collegium.common.system.checks import *; print(check_loopback_sandbox().state)"
    command = "setarch", os.uname().machine, "--uname-2.6", sys.executable, "-c", script
    assert run(*command, **{NO_SANDBOX_VARIABLE: allowed}).stdout.strip() == state


def test_doctor_reports_the_restriction() -> None:
    assert check_loopback_sandbox().state == "ok"
