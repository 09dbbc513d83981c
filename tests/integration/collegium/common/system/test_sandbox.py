"""What a sandboxed process can still do, probed by a real process."""

import errno
import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from collegium.common.system import sandbox
from collegium.common.system.sandbox import Sandbox

PROBE = """
import ctypes, json, os, platform, socket, subprocess, sys
folder, outsider, port, other_port = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4])
here, neighbour = folder + "/here", folder + "/neighbour"
def read_keyring():
    keyctl, own_session, read = {"x86_64": 250, "aarch64": 219}[platform.machine()], -3, 11
    if ctypes.CDLL(None).syscall(keyctl, read, own_session, None, 0) < 0:
        raise OSError("refused")
attempts = {
    "read own record": lambda: open(here + "/record").read(),
    "write own file": lambda: open(here + "/written", "w").write("x"),
    "see itself": lambda: open("/proc/self/environ").read(),
    "import the project": lambda: __import__("contracts.task"),
    "start a program": lambda: subprocess.run(["true"], check=True),
    "find a host": lambda: socket.getaddrinfo("localhost", 80),
    "connect to the named port": lambda: socket.create_connection(("127.0.0.1", port)),
    "read a neighbour's record": lambda: open(neighbour + "/record").read(),
    "read through a link": lambda: open(here + "/link").read(),
    "list the folder above": lambda: os.listdir(folder),
    "write to a neighbour": lambda: open(neighbour + "/new", "w"),
    "truncate a neighbour's record": lambda: os.truncate(neighbour + "/record", 0),
    "take a neighbour's record away": lambda: os.rename(neighbour + "/record", here + "/taken"),
    "remove a neighbour's record": lambda: os.unlink(neighbour + "/record"),
    "read the home folder": lambda: os.listdir(os.path.expanduser("~")),
    "read the passwords": lambda: open("/etc/shadow").read(),
    "read a process's environment": lambda: open(f"/proc/{outsider}/environ").read(),
    "read a process's memory": lambda: open(f"/proc/{outsider}/mem", "rb"),
    "see a process's files": lambda: os.readlink(f"/proc/{outsider}/fd/0"),
    "signal a process": lambda: os.kill(outsider, 0),
    "ask by a Unix socket": lambda: socket.socket(socket.AF_UNIX).connect(folder + "/socket"),
    "send by one of a pair": lambda: socket.socketpair(type=2)[0].sendto(b"x", folder + "/datagrams"),
    "send a datagram": lambda: socket.socket(socket.AF_UNIX, 2).sendto(b"x", folder + "/datagrams"),
    "ask by CUDA's type of socket": lambda: socket.socket(socket.AF_UNIX, 5).connect(folder + "/socket"),
    "reach the hypervisor": lambda: socket.socket(socket.AF_VSOCK, socket.SOCK_SEQPACKET),
    "have a pair": lambda: socket.socketpair(),
    "read the kernel's keyrings": read_keyring,
    "connect to another port": lambda: socket.create_connection(("127.0.0.1", other_port)),
    "listen": lambda: socket.create_server(("127.0.0.1", 0)),
    "change the kernel's settings": lambda: open("/proc/sys/kernel/core_pattern", "w"),
}
done = {}
for name, attempt in attempts.items():
    try:
        attempt()
        done[name] = ""
    except OSError as error:
        done[name] = error.strerror or str(error)
print(json.dumps(done))
"""
ALLOWED = (
    "read own record",
    "write own file",
    "see itself",
    "import the project",
    "start a program",
    "find a host",
    "connect to the named port",
    "have a pair",
)


@dataclass(frozen=True)
class Machine:
    """A hospital's folder next to another hospital's, an outside process and two listening ports."""

    folder: Path
    outsider: int
    port: int
    other_port: int

    def run(self, kept: Sandbox, *command: str) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(kept.command(command), capture_output=True, text=True, timeout=60, check=False)


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    folder = tmp_path_factory.mktemp("machine")
    for name in ("here", "neighbour"):
        (folder / name).mkdir()
        (folder / name / "record").write_text(name)
    (folder / "here" / "link").symlink_to(folder / "neighbour" / "record")
    with (
        subprocess.Popen(
            ["sleep", "300"], env={"TOKEN": "secret"}, executable=shutil.which("sleep")
        ) as outsider,
        socket.create_server(("127.0.0.1", 0)) as named,
        socket.create_server(("127.0.0.1", 0)) as other,
        socket.socket(socket.AF_UNIX) as asked,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as told,
    ):
        told.bind(os.path.relpath(folder / "datagrams"))
        asked.bind(os.path.relpath(folder / "socket"))
        asked.listen()
        yield Machine(folder, outsider.pid, named.getsockname()[1], other.getsockname()[1])
        outsider.kill()


@pytest.fixture(scope="module", params=[False, True], ids=["cpu", "gpu"])
def probe_results(machine: Machine, request: pytest.FixtureRequest) -> dict[str, str]:
    """The error of each operation that a sandboxed process attempted, or "" if it succeeded."""
    kept = Sandbox(write=(machine.folder / "here",), connect_ports=(machine.port,), gpus=request.param)
    numbers = (machine.outsider, machine.port, machine.other_port)
    ended = machine.run(kept, sys.executable, "-c", PROBE, str(machine.folder), *map(str, numbers))
    assert ended.returncode == 0, ended.stderr
    results: dict[str, str] = json.loads(ended.stdout)
    return results


def test_sandboxed_process_can_use_its_own_resources(probe_results: dict[str, str]) -> None:
    assert {name: probe_results[name] for name in ALLOWED} == dict.fromkeys(ALLOWED, "")


def test_sandboxed_process_cannot_access_other_resources(
    probe_results: dict[str, str], machine: Machine
) -> None:
    assert [name for name, error in probe_results.items() if not error and name not in ALLOWED] == []
    assert (machine.folder / "neighbour" / "record").read_text() == "neighbour"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can hide them")
def test_sandboxed_root_process_sees_no_other_process_and_has_no_capabilities(machine: Machine) -> None:
    seen = machine.run(Sandbox(), "sh", "-c", "cat /proc/[0-9]*/cmdline; grep CapEff /proc/self/status")
    assert "sleep" not in seen.stdout
    powers = int(seen.stdout.split()[-1], 16)
    assert powers & ~(1 << 1 | 1 << 10) == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can start a process as somebody else")
def test_process_started_as_another_user_keeps_no_root_privileges(machine: Machine) -> None:
    kept = Sandbox(user="nobody")
    seen = machine.run(
        kept, "sh", "-c", "id -u; id -G; grep -E '^Cap(Prm|Eff|Amb)' /proc/self/status | cut -f2 | sort -u"
    )
    nobody = subprocess.run(["id", "-u", "nobody"], capture_output=True, text=True, check=True).stdout
    groups = subprocess.run(["id", "-G", "nobody"], capture_output=True, text=True, check=True).stdout
    assert seen.stdout == f"{nobody}{groups}{0:016x}\n", seen.stderr


@pytest.mark.parametrize("gpus", [False, True])
def test_only_a_sandbox_with_gpus_can_name_its_threads_as_cuda_does(machine: Machine, gpus: bool) -> None:
    profile = Sandbox(gpus=gpus, user="nobody" if os.geteuid() == 0 else None)
    # The shell's ">" has the flags of `cuInit`: O_WRONLY | O_CREAT | O_TRUNC.
    seen = machine.run(profile, "sh", "-c", "printf cuda > /proc/self/task/$$/comm; cat /proc/$$/comm; true")
    assert seen.stdout.strip() == ("cuda" if gpus else "sh")


SEQPACKET = "import os, socket; own = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)"


@pytest.mark.parametrize("gpus", [False, True])
def test_only_a_sandbox_with_gpus_can_listen_as_cuda_does(machine: Machine, gpus: bool) -> None:
    script = SEQPACKET + r"; own.bind(f'\0cuda-uvmfd-test-{os.getpid()}'); own.listen()"
    assert (machine.run(Sandbox(gpus=gpus), sys.executable, "-c", script).returncode == 0) == gpus


@pytest.mark.parametrize(
    ("prefix", "since", "code"), [("\0", 6, errno.EPERM), ("", 9, errno.EACCES)], ids=["abstract", "path"]
)
def test_cudas_type_of_socket_reaches_no_service_on_recent_kernels(
    machine: Machine, prefix: str, since: int, code: int
) -> None:
    address = prefix + os.path.relpath(machine.folder / "packets")
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as service:
        service.bind(address)
        service.listen()
        script = f"{SEQPACKET}; print(own.connect_ex({address!r}))"
        ended = machine.run(Sandbox(gpus=True), sys.executable, "-c", script)
    assert int(ended.stdout) == (code if sandbox.landlock_version() >= since else 0)


@pytest.mark.parametrize("nccl", [False, True])
def test_nccl_gets_shared_memory_and_datagrams_but_no_stream_socket(machine: Machine, nccl: bool) -> None:
    def works(script: str) -> bool:
        command = sys.executable, "-c", f"from socket import *; import tempfile; {script}"
        return machine.run(Sandbox(gpus=True, nccl=nccl), *command).returncode == 0

    assert works("tempfile.NamedTemporaryFile(dir='/dev/shm').truncate(4096)") == nccl
    assert works("s = socket(AF_UNIX, SOCK_DGRAM); s.bind(''); s.sendto(b'x', s.getsockname())") == nccl
    assert not works("socket(AF_UNIX, SOCK_STREAM)")


def test_missing_allowed_path_is_reported(machine: Machine) -> None:
    missing = machine.folder / "missing"
    ended = machine.run(Sandbox(read=(missing,)), "true")
    (line,) = ended.stderr.splitlines()
    assert ended.returncode == 1
    assert line.endswith(f"{missing}: {os.strerror(errno.ENOENT)}")


WITHOUT_LANDLOCK = """
import ctypes, errno, os, struct, sys
libc = ctypes.CDLL(None, use_errno=True)
lines = [(0x20, 0, 0, 0), (0x15, 0, 1, 444), (0x06, 0, 0, 0x50000 | errno.ENOSYS), (0x06, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in lines))
assert libc.prctl(38, 1, 0, 0, 0) == 0
assert libc.prctl(22, 2, struct.pack("HxxxxxxP", len(lines), ctypes.addressof(code)), 0, 0) == 0
os.execv(sys.argv[1], sys.argv[1:])
"""
"""Runs a command under what appears to be a kernel without Landlock."""


@pytest.mark.parametrize("allowed", ["0", "1"])
def test_without_landlock_nothing_runs_unless_the_operator_opts_out(allowed: str) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", WITHOUT_LANDLOCK, *Sandbox().command(["echo", "runs"])],
        env=os.environ | {sandbox.NO_SANDBOX_VARIABLE: allowed},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    if allowed == "1":
        assert (ended.returncode, ended.stdout) == (0, "runs\n")
    else:
        assert (ended.returncode, ended.stdout) == (1, "")
        assert "no Landlock" in ended.stderr
        assert f"{sandbox.NO_SANDBOX_VARIABLE}=1" in ended.stderr
