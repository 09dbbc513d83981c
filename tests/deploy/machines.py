"""Isolated machines that run a guide's commands unchanged: as root, with their own /etc, /opt and users.

A machine is a ``network_hosts`` host with its own PID namespace and an overlay over this machine's files. It
boots the real systemd, and ends with the process that created it.
"""

import os
import secrets
import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from operator import call
from pathlib import Path

import psutil

from tests.deploy.pages import commands_in
from tests.support.flower_rig import until
from tests.support.network_hosts import Host, NetworkHosts
from tests.support.paths import REPOSITORY

SOURCES = "/usr/src/collegium"
DOMAIN = "example.org"
STEP_S = 900.0
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_BOOT = """
mount -t overlay overlay -o lowerdir=/,upperdir=changes,workdir=work root
cd root
# systemd must see none of this machine's devices, and cannot change its kernel settings.
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for folder in dev run; do mount -t tmpfs -o mode=755 tmpfs $folder; done
cp -a /dev/{null,zero,full,random,urandom,tty} dev
ln -s pts/ptmx dev/ptmx
mkdir .outside
pivot_root . .outside
umount -l /.outside
cd /
mount --make-rshared /
# Start none of this machine's services.
rm -rf /etc/systemd/system/* /etc/fstab /lib/systemd/system/*.target.wants/*
rm -f /lib/systemd/system-generators/systemd-*
ln -s ../systemd-journald.service /lib/systemd/system/sysinit.target.wants/
echo up
exec env -i container=test setpriv \\
  --bounding-set=-audit_control,-audit_read,-sys_boot,-sys_module,-sys_rawio,-sys_time \\
  /lib/systemd/systemd --unit=basic.target
"""
_REMOVE_TIMEOUT_S = 60.0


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
                *(
                    "nsenter",
                    f"--target={self.first_process}",
                    "--mount",
                    "--pid",
                    "--uts",
                    "--ipc",
                    *network,
                ),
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

    def follow(self, step: str, *, typed: str = "", **variables: str) -> str:
        """Run a guide's step and return its output. Only the installer can reach package registries."""
        return "".join(
            self.run(command, typed=typed, online=command.startswith("deploy/install.sh"), **variables)
            for command in commands_in(step)
        )

    def copy_packages(self, source: "Machine") -> None:
        """Copy another machine's Python packages, so that the installer has less to do."""
        self.file("/opt/collegium").mkdir()
        subprocess.run(
            ["cp", "-a", source.file("/opt/collegium/lib"), self.file("/opt/collegium")], check=True
        )
        # With pip among them, `venv` would not create its command.
        self.run("rm -r /opt/collegium/lib/*/site-packages/pip{,-*}")


def run_together(*jobs: Callable[[], object]) -> None:
    """Run jobs for different machines in parallel: installers and commands each use only one core."""
    with ThreadPoolExecutor(len(jobs)) as pool:
        list(pool.map(call, jobs))


@contextmanager
def machines(
    folder: Path, hosts: NetworkHosts, names: list[str], others: list[str]
) -> Iterator[dict[str, Machine]]:
    """Create a machine on each named host. All resolve these hosts and ``others`` as NAME.example.org."""
    known = "".join(f"{hosts[name].address} {name}.{DOMAIN}\n" for name in (*names, *others))
    with ExitStack() as stack:
        yield {name: stack.enter_context(boot(folder / name, hosts[name], known)) for name in names}


@contextmanager
def boot(folder: Path, host: Host, known_hosts: str) -> Iterator[Machine]:
    """Boot a machine, with more lines for /etc/hosts. Its journal is saved in ``folder`` when it ends."""
    for name in ("changes", "work", "root"):
        (folder / name).mkdir(parents=True)
    with _create_cgroup() as cgroup:
        command = [
            *("sh", "-ec", 'echo $$ > "$0/cgroup.procs"; exec "$@"', str(cgroup)),
            *("nsenter", f"--net={host.namespace_file}", "setpriv", "--pdeathsig=KILL"),
            *(
                "unshare",
                "--mount",
                "--pid",
                "--uts",
                "--ipc",
                "--cgroup",
                "--kill-child",
                "bash",
                "-ec",
                _BOOT,
            ),
        ]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE) as holder, ExitStack() as cleanup:
            cleanup.callback(holder.kill)
            assert holder.stdout is not None
            assert holder.stdout.readline() == b"up\n", "no overlay can be mounted here"
            machine = Machine(host, int(Path(f"/proc/{holder.pid}/task/{holder.pid}/children").read_text()))
            with machine.file("/etc/hosts").open("a") as file:
                file.write(known_hosts)
            _check_out(machine.file(SOURCES))
            until(lambda: machine.attempt("systemctl is-active basic.target")[0] == 0, STEP_S, "systemd")
            cleanup.callback(
                lambda: (folder / "journal").write_text(machine.start("journalctl").communicate()[0])
            )
            yield machine
    # An environment with torch has some gigabytes.
    shutil.rmtree(folder / "changes" / "opt", ignore_errors=True)


@contextmanager
def _create_cgroup() -> Iterator[Path]:
    mount = next(each.mountpoint for each in psutil.disk_partitions(all=True) if each.fstype == "cgroup2")
    own = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    (cgroup := Path(mount, own, f"collegium-{secrets.token_hex(4)}")).mkdir()
    try:
        yield cgroup
    finally:
        until(lambda: "populated 0" in (cgroup / "cgroup.events").read_text(), _REMOVE_TIMEOUT_S, "its end")
        for path, _, _ in os.walk(cgroup, topdown=False):
            os.rmdir(path)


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
