"""Real Flower daemons on free ports, each in its own process group; forked with the `forks` fixture."""

import os
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import chdir, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import httpx
import psutil

from collegium.common.system import forking
from deploy.consortium.deployed.ports import reserve_port
from deploy.hub.proxy import ProxySettings
from deploy.hub.superlink_client import CONNECTION, SuperLinkRuns
from tests.support.node_settings import set_settings
from tests.support.paths import REPOSITORY
from tests.support.processes import read_command_line
from tests.support.programs import require_program
from tier_global.flower.bundle import APP_FOLDER

BINARIES = Path(sys.executable).parent
START_TIMEOUT_S = 120.0
RUN_TIMEOUT_S = 240.0
SUPERLINK = "superlink"
PROXY = "proxy"


def until(condition: Callable[[], object], timeout_s: float, what: str) -> None:
    """Wait for a condition; fail when it does not come true."""
    give_up = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < give_up, f"waited {timeout_s:.0f} s for {what}"
        time.sleep(0.1)


@dataclass
class FlowerRig:
    """One SuperLink, and SuperNodes by name."""

    folder: Path
    coordinator_environment: dict[str, str] = field(default_factory=dict)
    superlink_options: tuple[str, ...] = ()
    tls: tuple[Path, Path] | None = None
    """The hub's certificate and key. If set, nodes must be registered and connect through the proxy."""
    plain_superlink: bool = False
    """Whether to start Flower's own SuperLink, which runs any app."""
    port: int = field(default_factory=reserve_port)
    proxy_port: int = field(default_factory=reserve_port)
    api_port: int = field(default_factory=reserve_port)
    """The proxy's upstream port for the API. Nothing listens there unless a test starts it."""
    daemons: dict[str, subprocess.Popen[bytes]] = field(default_factory=dict)

    @classmethod
    @contextmanager
    def running(
        cls,
        folder: Path,
        coordinator_environment: dict[str, str],
        tls: tuple[Path, Path] | None = None,
        *,
        plain_superlink: bool = False,
    ) -> Iterator["FlowerRig"]:
        """Yield a rig with a running SuperLink, and kill all daemons on exit."""
        rig = cls(folder, coordinator_environment, tls=tls, plain_superlink=plain_superlink)
        rig.write_connection()
        try:
            rig.start_superlink()
            if tls is not None:
                rig.start_proxy()
            yield rig
        finally:
            for name in list(rig.daemons):
                rig.kill(name)

    @property
    def client_home(self) -> Path:
        """FLWR_HOME of ``flwr``."""
        return self.folder / "client-home"

    def write_connection(self) -> None:
        """Tell ``flwr`` where the SuperLink is."""
        self.client_home.mkdir(exist_ok=True)
        trust = "insecure = true" if self.tls is None else f'root-certificates = "{self.tls[0]}"'
        (self.client_home / "config.toml").write_text(
            f'[superlink.{CONNECTION}]\naddress = "127.0.0.1:{self.port}"\n{trust}\n'
        )

    def start_superlink(self) -> None:
        """Start or restart the SuperLink, and wait until it responds."""
        module = "tests.support.plain_superlink" if self.plain_superlink else "tier_global.flower.superlink"
        self._start(
            SUPERLINK,
            [
                *(sys.executable, "-P", "-m", module),
                *("--disable-runtime-dependency-installation", *self._link_options()),
                *("--host", "127.0.0.1", "--port", str(self.port), *self.superlink_options),
            ],
            self.coordinator_environment,
        )
        until(self._superlink_responds, START_TIMEOUT_S, "the SuperLink")

    @property
    def proxy_settings(self) -> ProxySettings:
        """The settings of the proxy in front of the SuperLink."""
        assert self.tls is not None
        certificate, key = self.tls
        return ProxySettings(
            proxy_folder=self.folder / PROXY,
            proxy_listen=f"127.0.0.1:{self.proxy_port}",
            proxy_certificate=certificate,
            proxy_key=key,
            superlink=f"127.0.0.1:{self.port}",
            superlink_certificates=certificate,
            superlink_nodes=self.folder / f"{SUPERLINK}-home" / "nodes",
            api=f"127.0.0.1:{self.api_port}",
        )

    def start_proxy(self) -> None:
        """Start the proxy, and wait until it listens."""
        require_program("nginx")
        self.proxy_settings.write()
        self._start(PROXY, ["setpriv", "--pdeathsig", "TERM", *self.proxy_settings.command()], {})
        until(lambda: _listens(self.proxy_port), START_TIMEOUT_S, "the proxy")

    def start_node(self, name: str, config: Path, **urls: str) -> None:
        """Start a node through its CLI. ``urls`` override the hub and SuperLink URLs."""
        link = f"{'http' if self.tls is None else 'https'}://127.0.0.1:{self._dialled_port}"
        urls = {"hub_url": self.coordinator_environment["COLLEGIUM_URL"], "superlink_url": link} | urls
        set_settings(config, **urls, supernode_port=reserve_port())
        self._start(name, [sys.executable, "-m", "tier_global.daemon", "start", "--config", config], {})

    def has_ended(self, name: str) -> bool:
        """Return whether a daemon has exited without being killed by the rig."""
        return self.daemons[name].poll() is not None

    def kill(self, name: str) -> None:
        """Send SIGKILL to a daemon and all its descendants."""
        process = self.daemons.pop(name)
        children = _descendants(process.pid)
        process.kill()
        process.wait()
        for child in children:
            try:
                child.kill()
            except psutil.NoSuchProcess:
                continue

    def start_plain_node(self, name: str) -> None:
        """Start Flower's unpatched SuperNode."""
        self._start(
            name,
            [
                *("flower-supernode", "--insecure", "--superlink", f"127.0.0.1:{self.port}"),
                *("--host", "127.0.0.1", "--port", str(reserve_port())),
            ],
            {},
        )

    def supernode_pids(self, name: str) -> list[int]:
        """The SuperNode processes of a node that run now."""
        return [
            child.pid
            for child in _descendants(self.daemons[name].pid)
            if "tier_global.flower.supernode.daemon" in read_command_line(child)
        ]

    def message_handler_pids(self, name: str) -> list[int]:
        """Return a node's message handlers: first the waiting parent, then its forks."""
        return [
            child.pid
            for child in _descendants(self.daemons[name].pid)
            if "tier_global.flower.supernode.message_process" in read_command_line(child)
        ]

    def submit(self, task: int, round_number: int, app_folder: Path = APP_FOLDER) -> str:
        """Start a round's coordinator, and return the run id."""
        return SuperLinkRuns(self.client_home, app_folder).submit(task, round_number)

    def coordinator_pids(self) -> list[int]:
        """The ServerApp processes that run now."""
        return [
            child.pid
            for child in _descendants(self.daemons["superlink"].pid)
            if "tier_global.flower.superlink" in read_command_line(child)
        ]

    def read_log(self, name: str) -> str:
        """What a daemon and its children have printed."""
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def run_log(self, run_id: str) -> str:
        """Wait for a run to end, and return its coordinator's output."""
        done = subprocess.run(
            [BINARIES / "flwr", "log", run_id, CONNECTION, "--stream"],
            env=_environment(self.client_home),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=RUN_TIMEOUT_S,
            check=False,
        )
        return (done.stdout + done.stderr).decode(errors="replace")

    @property
    def _dialled_port(self) -> int:
        return self.port if self.tls is None else self.proxy_port

    def _start(self, name: str, command: Sequence[str | Path], environment: dict[str, str]) -> None:
        home = self.folder / f"{name}-home"
        home.mkdir(exist_ok=True)
        with (self.folder / f"{name}.log").open("ab") as log, chdir(self.folder):
            self.daemons[name] = forking.popen(
                list(map(str, command)),
                env=_environment(home) | environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _link_options(self) -> tuple[str, ...]:
        if self.tls is None:
            return ("--insecure",)
        certificate, key = map(str, self.tls)
        return (
            *("--ssl-certfile", certificate, "--ssl-keyfile", key, "--ssl-ca-certfile", certificate),
            "--enable-supernode-auth",
        )

    def _superlink_responds(self) -> bool:
        assert self.daemons["superlink"].poll() is None, self.read_log("superlink")
        try:
            if self.tls is None:
                httpx.get(f"http://127.0.0.1:{self.port}/", timeout=2)
            else:
                trust = ssl.create_default_context(cafile=self.tls[0])
                httpx.get(f"https://127.0.0.1:{self.port}/", timeout=2, verify=trust)
        except httpx.TransportError:
            return False
        return True


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _descendants(pid: int) -> list[psutil.Process]:
    try:
        return psutil.Process(pid).children(recursive=True)
    except psutil.NoSuchProcess:
        return []


def _environment(home: Path) -> dict[str, str]:
    return os.environ | {
        "PATH": f"{BINARIES}{os.pathsep}{os.environ['PATH']}",
        "FLWR_HOME": str(home),
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
        "FLWR_SUPEREXEC_TASK_POLL_INTERVAL": "0.2",
        "PYTHONUNBUFFERED": "1",
        "PYTHONPATH": str(REPOSITORY),  # for the tests' inner backends
    }
