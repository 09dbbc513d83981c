"""A provisioned federation of hospitals on this machine: real processes, TLS, real kits."""

import json
import os
import re
import signal
import socket
import subprocess
import zipfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
from nvflare.fuel.flare_api.flare_api import new_secure_session

from collegium.common.system import forking
from contracts.task import TaskSpec
from deploy.consortium.deployed.ports import reserve_port
from tests.support.local_policies import ANY_TASK, approve_if_open, policy_fields
from tests.support.local_world import COMMAND, LocalWorld
from tests.support.processes import read_command_line
from tier_local.nvflare.admin_session import admin_session
from tier_local.nvflare.provisioning.hospital import HospitalSettings
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.nvflare.provisioning.provision import (
    build_admin_name,
    create_ca,
    issue_kit,
    read_ca_fingerprint,
)
from tier_local.nvflare.runners.participant import LOG_FILE
from tier_local.site.settings import SiteFile

NETWORK = "aurora"
SITES = ("hospital-1", "hospital-2")


@dataclass
class Federation:
    """A network's startup kits by participant name, and the processes that run them."""

    world: LocalWorld
    kits: dict[str, Kit]
    processes: dict[str, subprocess.Popen[bytes]]
    sites: tuple[str, ...] = SITES

    @property
    def admin(self) -> Kit:
        return self.kits["admin"]

    def network_file(self, name: str, **more: Any) -> Path:
        """A network file whose rounds run in this federation, and by default need every site."""
        file = self.world.folder / name
        file.write_text(
            json.dumps(
                {
                    "name": NETWORK,
                    "sites": [{"name": site} for site in self.sites],
                    "environment": "production",
                    "admin_kit": str(self.admin.folder),
                    "min_sites": len(self.sites),
                    **more,
                }
            )
        )
        return file

    def policy_file(self, site: str) -> Path:
        """The hospital's policy."""
        return policy_folder(self.world, site) / "policy.json"

    def change_policy(self, site: str, **changes: Any) -> None:
        """Rewrite a hospital's policy as the default plus ``changes``."""
        write_policy(self.world, site, **changes)

    def approve(self, spec: TaskSpec) -> None:
        """Approve another task at every hospital, until its policy is changed."""
        for site in self.sites:
            approve_if_open(self.policy_file(site), spec)

    def site_file(self, site: str) -> SiteFile:
        """Load a hospital's site file."""
        return SiteFile.load(self.kits[site].site_files_folder, site)

    @contextmanager
    def session(self) -> Iterator[Any]:
        """Open an NVFlare admin session."""
        session = new_secure_session(self.admin.name, str(self.admin.folder))
        try:
            yield session
        finally:
            session.close()

    def start(self, name: str) -> None:
        """Serve one kit, as a fork if the test's module uses the fixture `forks`."""
        kit = self.kits[name]
        command = [*COMMAND, "serve", "--kit", str(kit.folder), "--exit-with-parent", str(os.getpid())]
        with (kit.folder / "serve.log").open("ab") as log:
            self.processes[name] = forking.popen(command, stderr=log)

    def connection_count(self, site: str) -> int:
        """Return how many times the server has accepted a site."""
        log = self.kits["server"].folder / "log.txt"
        return log.read_text().count(f"New client {site}@") if log.exists() else 0

    def all_sites_connected(self) -> bool:
        """Return whether every site has connected at least once."""
        return all(self.connection_count(site) for site in self.sites)

    def freeze(self, name: str, signal_number: signal.Signals = signal.SIGSTOP) -> list[int]:
        """Send a signal to all processes of a kit, and return their PIDs."""
        found = self.find_processes(name)
        for process in found:
            os.kill(process, signal_number)
        return found

    def stop(self) -> None:
        """Stop all started processes."""
        for process in self.processes.values():
            process.send_signal(signal.SIGTERM)
        for process in self.processes.values():
            process.wait(60)

    def server_listens(self) -> bool:
        """Whether sites can connect."""
        with socket.socket() as client:
            return client.connect_ex(self.kits["server"].server_address()) == 0

    def connected_sites(self) -> list[str]:
        """The sites that have registered with NVFlare's server."""
        with admin_session(self.admin) as session:
            return sorted(client.name for client in session.get_connected_client_list())

    def find_job_process(self, name: str) -> int:
        """Return the process in which a kit runs its newest job."""
        return max(self.list_job_processes(name), key=psutil.Process.create_time).pid

    def list_job_processes(self, name: str) -> list[psutil.Process]:
        """Return the processes in which a kit runs jobs."""
        jobs = []
        for pid in self.find_processes(name):
            with suppress(psutil.NoSuchProcess):
                if "tier_local.nvflare.job_process" in read_command_line(process := psutil.Process(pid)):
                    jobs.append(process)
        return jobs

    def find_processes(self, name: str) -> list[int]:
        """All processes that serve a kit, the job's own included."""
        mark = f"COLLEGIUM_SITE_FILES={self.kits[name].site_files_folder}".encode()
        found = []
        for folder in Path("/proc").iterdir():
            try:
                if mark in (folder / "environ").read_bytes().split(b"\0"):
                    found.append(int(folder.name))
            except (OSError, ValueError):
                continue
        return found

    def logged_lines(self, name: str) -> Iterator[str]:
        """Yield all lines of a kit's logs, including those in archived job workspaces."""
        for file in self.kits[name].folder.rglob("*"):
            if is_log(file.name) and file.is_file():
                yield from file.read_text().splitlines()
            elif file.name == "workspace" and file.is_file():
                with zipfile.ZipFile(file) as left:
                    for entry in filter(is_log, left.namelist()):
                        yield from left.read(entry).decode().splitlines()

    def max_memory_bytes(self, name: str) -> int:
        """Return the highest peak RSS among a kit's running processes."""
        found = [0]
        for process in self.find_processes(name):
            with suppress(OSError):
                status = Path(f"/proc/{process}/status").read_text()
                found += [int(kib) << 10 for kib in re.findall("VmHWM:\\s*([0-9]+) kB", status)]
        return max(found)


def is_log(name: str) -> bool:
    """Whether a file of this name is a log of NVFlare's."""
    return name.endswith((".log", "log.txt"))


def _number(site: str) -> int:
    return int(site.removeprefix("hospital-"))


def policy_folder(world: LocalWorld, site: str) -> Path:
    """Return the folder of a hospital's policy."""
    return world.folder / "policies" / site


def write_policy(world: LocalWorld, site: str, **changes: Any) -> Path:
    """Write a permissive policy that approves the world's task, if any, overridden by ``changes``."""
    folder = policy_folder(world, site)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    file = folder / "policy.json"
    tasks = [ANY_TASK, world.spec.digest] if world.spec_file.exists() else [ANY_TASK]
    file.write_text(json.dumps(policy_fields(**{"tasks": tasks, "site": site} | changes)))
    file.chmod(0o600)
    return file


@contextmanager
def shared_nvflare_imports() -> Iterator[None]:
    """Fork the block's `nvflare` commands from one server, which saves about a second for each."""
    with nullcontext() if forking._server else forking.fork_server(["nvflare.cli"], os.environ):
        yield


@shared_nvflare_imports()
def provision_locally(folder: Path, network: str, host: str, port: int, sites: Sequence[str]) -> None:
    """Create a CA and the kits of the server, the sites and the node, each in a subfolder."""
    create_ca(folder / "ca", network, host, port)
    subfolders = {host: "server", **{site: site for site in sites}, build_admin_name(network): "admin"}
    for name, subfolder in subfolders.items():
        issue_kit(folder / "ca", network, name, folder / subfolder)


def provision(world: LocalWorld, sites: tuple[str, ...] = SITES, threads: int = 1) -> Federation:
    """Provision all kits locally, and write each hospital's site file."""
    folder = world.folder / "federation"
    provision_locally(folder, NETWORK, "localhost", reserve_port(), sites)
    kits = {name: Kit.load(folder / name) for name in ("server", *sites, "admin")}
    for site in sites:
        hospital = HospitalSettings(
            name=site,
            network=NETWORK,
            ca_fingerprint=read_ca_fingerprint(folder / "ca"),
            data_folder=world.hospital(_number(site)),
            model_cache=world.model_cache,
            policy_file=write_policy(world, site),
            state_folder=folder / site / "state",
            kit=folder / site,
            threads=threads,
        )
        kits[site].write_site_file(hospital.site_file().model_copy(update={"key_file": kits[site].key_file}))
    return Federation(world, kits, {}, sites)


def with_code(job: Path, marker: Path) -> Path:
    """Add custom site code to a job, which would write ``marker`` if it ran."""
    custom = job / "site" / "custom"
    custom.mkdir()
    custom.joinpath("intruder.py").write_text(f"open({str(marker)!r}, 'w').write('was here')\n")
    config = job / "site" / "config" / "config_fed_client.json"
    fields = json.loads(config.read_text())
    fields["components"] = [{"id": "intruder", "path": "intruder.Intruder", "args": {}}]
    config.write_text(json.dumps(fields))
    return job


def allow_code_at_the_server(server: Kit) -> None:
    """Make the server accept any job, so that only the sites can refuse it."""
    file = server.folder / "local" / "authorization.json"
    fields = json.loads(file.read_text())
    fields["permissions"]["lead"]["byoc"] = "any"
    file.write_text(json.dumps(fields))
    resources = server.folder / "local" / "resources.json"
    allowed = json.loads(resources.read_text())
    allowed["class_allow_list"].append("*")
    resources.write_text(json.dumps(allowed))


def another_kit(folder: Path, network: str, site: str) -> Kit:
    """Issue another hospital's kit from the CA of the federation in ``folder``."""
    return issue_kit(folder / "ca", network, site, folder / site)


def own_listener(kit: Kit) -> int:
    """The port at which a site's processes of jobs connect to their parent."""
    log = (kit.folder / LOG_FILE).read_text()
    return int(re.findall("created backbone internal listener for .*:([0-9]+)", log)[-1])
