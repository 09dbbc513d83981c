"""Isolated machines that run a guide's commands unchanged: as root, with their own /etc, /opt and users.

A machine is a ``network_hosts`` host with its own PID namespace and an overlay over this machine's files. It
ends with the process that created it. It runs no systemd and installs no Debian packages: ``apt-get`` and
``systemctl`` are the fakes next to this file.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.network_hosts import Host, NetworkHosts
from tests.support.paths import REPOSITORY

SOURCES = "/usr/src/collegium"
DOMAIN = "example.org"
STEP_S = 900.0
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_BOOT = """
mount -t overlay overlay -o lowerdir=/,upperdir=changes,workdir=work root
mount -t proc proc root/proc
mount --rbind /dev root/dev
mount -t tmpfs tmpfs root/dev/shm
mount -t tmpfs -o mode=755 tmpfs root/run
cd root && mkdir .outside && pivot_root . .outside && umount -l /.outside && cd /
echo up
read -r _
"""


@dataclass
class Machine:
    """An isolated machine; ``variables`` are set in each of its shells."""

    host: Host
    first_process: int
    variables: dict[str, str] = field(default_factory=dict)

    def file(self, path: str) -> Path:
        """Return the path under which the test can access one of the machine's files."""
        return Path(f"/proc/{self.first_process}/root{path}")

    def copy(self, path: str, to: "Machine", there: str | None = None) -> None:
        """Copy a file or folder to another machine."""
        source, target = self.file(path), to.file(there or path)
        target.parent.mkdir(parents=True, exist_ok=True)
        (shutil.copytree if source.is_dir() else shutil.copy)(source, target)

    def start(self, commands: str, *, online: bool = False, **variables: str) -> "subprocess.Popen[str]":
        """Start commands in the source folder. Only ``online`` commands can reach package registries."""
        environment = {"PATH": _PATH, "HOME": "/root", "LANG": "C.UTF-8"} | self.variables | variables
        network = () if online else (f"--net={self.host.namespace_file}",)
        return subprocess.Popen(
            [
                *("nsenter", f"--target={self.first_process}", "--mount", "--pid", *network),
                *("bash", "-euo", "pipefail", "-c", f"cd {SOURCES}\n{commands}"),
            ],
            env=_for_registries() | environment if online else environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def attempt(
        self, commands: str, *, typed: str = "", online: bool = False, **variables: str
    ) -> tuple[int, str]:
        """Run commands and return their exit code and combined output."""
        process = self.start(commands, online=online, **variables)
        output, _ = process.communicate(typed, timeout=STEP_S)
        assert "Traceback" not in output, output
        return process.returncode, output

    def run(self, commands: str, *, typed: str = "", online: bool = False, **variables: str) -> str:
        """Run commands that must succeed and return their output."""
        code, output = self.attempt(commands, typed=typed, online=online, **variables)
        assert code == 0, f"{self.host.name} ended with {code}:\n{commands}\n{output}"
        return output


@contextmanager
def machines(
    folder: Path, hosts: NetworkHosts, names: list[str], others: list[str]
) -> Iterator[dict[str, Machine]]:
    """Create a machine on each named host. All resolve these hosts and ``others`` as NAME.example.org."""
    known = {f"{name}.{DOMAIN}": hosts[name].address for name in (*names, *others)}
    with ExitStack() as stack:
        yield {name: stack.enter_context(_machine(folder / name, hosts[name], known)) for name in names}


@contextmanager
def _machine(folder: Path, host: Host, known: Mapping[str, str]) -> Iterator[Machine]:
    for name in ("changes", "work", "root"):
        (folder / name).mkdir(parents=True)
    command = ["unshare", "--mount", "--pid", "--kill-child", "bash", "-ec", _BOOT]
    with subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"up\n", "no overlay can be mounted here"
        machine = Machine(host, int(Path(f"/proc/{holder.pid}/task/{holder.pid}/children").read_text()))
        with machine.file("/etc/hosts").open("a") as file:
            file.writelines(f"{address} {name}\n" for name, address in known.items())
        for name in ("apt-get", "systemctl"):
            shutil.copy(Path(__file__).with_name(f"fake_{name}"), machine.file(f"/usr/local/sbin/{name}"))
        _check_out(machine.file(SOURCES))
        yield machine
    # An environment with torch has some gigabytes.
    shutil.rmtree(folder / "changes" / "opt", ignore_errors=True)


def _check_out(folder: Path) -> None:
    listed = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.run(
        listed, cwd=REPOSITORY, capture_output=True, text=True, check=True
    ).stdout.splitlines():
        if (REPOSITORY / name).is_file():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(REPOSITORY / name, folder / name)


def _for_registries() -> dict[str, str]:
    """Return the environment variables that this machine needs to reach package registries."""
    begins = ("pip_", "npm_", "node_extra_", "ssl_", "requests_", "http_proxy", "https_proxy", "no_proxy")
    return {name: value for name, value in os.environ.items() if name.lower().startswith(begins)}
