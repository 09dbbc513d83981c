"""Runs ``collegium hub start --only api`` on SQLite in a subprocess, for benchmarks."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx

from collegium.common.system import forking
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.common.clock import SystemClock
from orchestrator.database import connect_database
from orchestrator.identity.tokens import TokenService
from orchestrator.migrations.migrate import migrate
from tests.support.orchestrator_double_rig import DEPLOYMENT

READY_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 30.0
_LOG_TAIL_CHARS = 3_000


@dataclass(frozen=True)
class ServedHub:
    """A running hub and an admin token for it."""

    port: int
    token: str
    pid: int
    database_url: str

    @property
    def url(self) -> str:
        """Base URL of the hub."""
        return f"http://127.0.0.1:{self.port}"

    @property
    def headers(self) -> dict[str, str]:
        """Authorization header of the admin."""
        return {"Authorization": f"Bearer {self.token}"}


@contextmanager
def process(
    arguments: Sequence[str | Path], folder: Path, environment: Mapping[str, str] | None = None
) -> Iterator["subprocess.Popen[bytes]"]:
    """Run a subprocess that logs to ``output.log`` in the folder, and stop it on exit.

    An error in the block gets the end of the log as a note, because the folder is temporary.
    """
    with (folder / "output.log").open("ab") as log:
        running = forking.popen(
            list(map(str, arguments)), env=os.environ | dict(environment or {}), stdout=log, stderr=log
        )
    try:
        yield running
    except Exception as error:
        error.add_note((folder / "output.log").read_text(errors="replace")[-_LOG_TAIL_CHARS:])
        raise
    finally:
        running.send_signal(signal.SIGTERM)
        try:
            running.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            running.kill()
            running.wait()


@contextmanager
def served_hub(folder: Path, **settings: str) -> Iterator[ServedHub]:
    """Run a hub on ``hub.sqlite3`` in the folder, creating the database if needed."""
    database_url = f"sqlite:///{folder}/hub.sqlite3"
    migrate(database_url)
    database = connect_database(database_url)
    token = TokenService(database, SystemClock()).issue("admin", "benchmark")
    database.close()
    (folder / "deployment.json").write_bytes(DEPLOYMENT.to_json())
    port = reserve_port()
    environment = {
        "COLLEGIUM_MODE": "development",
        "COLLEGIUM_RATE_LIMIT": "100000000/minute",
        "COLLEGIUM_DATABASE_URL": database_url,
        "COLLEGIUM_ARTIFACT_FOLDER": str(folder / "artifacts"),
        "COLLEGIUM_DEPLOYMENT_FILE": str(folder / "deployment.json"),
        "COLLEGIUM_PORT": str(port),
        **settings,
    }
    with process(
        [Path(sys.executable).with_name("collegium"), "hub", "start", "--only=api"], folder, environment
    ) as running:
        wait_until_ready(f"http://127.0.0.1:{port}/healthz", running)
        yield ServedHub(port, token, running.pid, database_url)


def wait_until_ready(url: str, running: "subprocess.Popen[bytes]") -> None:
    """Poll the URL until it returns a 2xx status."""
    deadline_s = time.monotonic() + READY_TIMEOUT_S
    while time.monotonic() < deadline_s:
        if running.poll() is not None:
            raise RuntimeError(f"the process ended with {running.returncode}")
        try:
            if httpx.get(url).is_success:
                return
        except httpx.TransportError:
            pass
        time.sleep(0.01)
    raise RuntimeError(f"{url} was not ready within {READY_TIMEOUT_S} s")


def resident_bytes(pid: int) -> int:
    """Return the process's current resident memory."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def peak_resident_bytes(pid: int) -> int:
    """Return the process's peak resident memory."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024
    raise RuntimeError(f"/proc/{pid}/status has no VmHWM")
