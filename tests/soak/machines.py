"""A consortium with two tasks on the built-in chain, whose machines can be killed."""

import signal
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path
from typing import Any

import psutil
from rich.console import Console

import collegium
from collegium.common.cli.exit_codes import ExitCode
from collegium.common.machine.api.tokens import Scope
from collegium.common.system.supervisor import Child, Program
from collegium.task_folder import BuiltTask
from deploy.consortium.deployed.consortium import DeployedConsortium
from deploy.consortium.deployed.council import THRESHOLD, create_council
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.deployed.services import (
    BIN,
    READY_TIMEOUT_S,
    HubAddresses,
    common_environment,
    hub_environment,
    hub_init_options,
)
from deploy.consortium.deployed.supervisor import Supervisor, contain_processes
from deploy.consortium.layout import RunLayout
from tests.support.deployed import create_installed_consortium
from tests.support.kind_data import Rows, make_stays, make_table, write_rows
from tests.support.node_settings import set_settings
from tests.support.operator_api import authorize

HOSPITALS = (("north", "hospital-1"), ("north", "hospital-2"), ("south", "hospital-1"))
NETWORKS = ("north", "south")
PATIENTS = 600
"""Of each hospital, at first. Every refresh adds a few."""
_RESTART_DELAY_S = 5.0
_MACHINE_PARTS = {"hospital": ("site",), "node": ("signer", "supernode", "server")}


def report(text: str) -> None:
    """Print a line of the run's timeline, with the time of day that the logs use."""
    sys.stderr.write(f"{time.strftime('%H:%M:%S')} {text}\n")


class ServiceManager(Supervisor):
    """Like systemd, restarts a daemon that exits unless it reports invalid settings."""

    def __init__(self, log_folder: Path, environment: Mapping[str, str]) -> None:
        super().__init__(log_folder, environment)
        self._stopped: dict[str, tuple[Program, float]] = {}

    def launch(self, name: str, command: Sequence[str | Path], **options: Any) -> None:
        """Start a daemon. A machine's API is a daemon of its own, as with systemd."""
        parts = () if name.endswith("-api") else _MACHINE_PARTS.get(str(command[1]), ())
        super().launch(name, [*command, *(f"--only={each}" for each in parts)], **options)

    def kill(self, names: Sequence[str]) -> None:
        """Send SIGKILL to daemons and all their descendants, as in a power cut. They stay off."""
        victims = [each for each in self._daemons if each.program.name in names]
        roots = [psutil.Process(each.process.pid) for each in victims]
        processes = [each for root in roots for each in (root, *root.children(recursive=True))]
        # Freeze them first, or a child would notice its parent's death and sign off.
        for number, process in product((signal.SIGSTOP, signal.SIGKILL), processes):
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)
        for daemon in victims:
            self._retire(daemon)
        self._stopped |= {name: (self._stopped[name][0], float("inf")) for name in names}

    def restart(self, names: Sequence[str]) -> None:
        """Start killed daemons again."""
        self._daemons += [Child(self._stopped.pop(name)[0]) for name in names]

    def check(self) -> None:
        """Restart the daemons that have exited, or raise if one of them needs a person."""
        for daemon in list(self._daemons):
            if daemon.process.poll() not in (None, ExitCode.BAD_INPUT):
                report(f"{daemon.program.name} exited with code {daemon.process.returncode}")
                self._retire(daemon)
        self.restart([name for name, (_, due_s) in self._stopped.items() if due_s <= time.monotonic()])
        super().check()

    def _retire(self, daemon: Child) -> None:
        daemon.kill()
        self._daemons.remove(daemon)
        self._stopped[daemon.program.name] = daemon.program, time.monotonic() + _RESTART_DELAY_S


class BuiltinChainHub(LocalHub):
    """A hub that runs its own chain, which unlike the demo's survives a kill."""

    supervisor: ServiceManager

    def __init__(self, layout: RunLayout) -> None:
        super().__init__(layout, HubAddresses.allocate())
        self.supervisor = ServiceManager(layout.logs, common_environment())

    def found(self) -> None:
        """Create the council, the chain and the contracts, and start the hub."""
        options = hub_init_options(self.addresses)
        index = options.index("--rpc-url")
        options[index : index + 2] = [f"--set=chain_port={self.addresses.chain_port}"]
        members = [f"--member={member}" for member in create_council(self.layout)]
        self.run_command("hub", "init", *options, *members, f"--threshold={THRESHOLD}")
        command: list[str | Path] = [BIN / "collegium", "hub", "start", "--only=chain"]
        self.supervisor.launch("chain", command, environment=hub_environment(self.layout))
        self.supervisor.wait_for(self._is_chain_up, "the chain to be ready", READY_TIMEOUT_S)
        self._start_hub()


@dataclass(frozen=True)
class Study:
    """A task, and the data set that every hospital keeps for it."""

    number: int
    dataset: str
    built: BuiltTask

    def export(self, hospital: tuple[str, str], version: int) -> Rows:
        """Return a hospital's rows. A later version has more patients."""
        make = make_table if self.built.spec.privacy else make_stays
        seed = 100 * HOSPITALS.index(hospital)
        return make(PATIENTS, seed) + [row for each in range(version) for row in make(20, seed + each + 1)]


@dataclass(frozen=True)
class Machines:
    """The running consortium. `apis` has the URL and the headers for each node's and hospital's API."""

    hub: BuiltinChainHub
    studies: Sequence[Study]
    apis: dict[str, tuple[str, dict[str, str]]]

    def register(self, hospital: tuple[str, str], study: Study, version: int) -> None:
        """Register an export as the hospital's staff would. A version above 0 is a refresh."""
        name = f"{'-'.join(hospital)}-{study.dataset}-{version}.jsonl"
        file = write_rows(self.hub.layout.folder / "exports" / name, study.export(hospital, version))
        options = (f"--dataset={study.dataset}", f"--spec={study.built.folder}/task.json")
        self.run_at(
            hospital, "dataset", str(file), "--register", *options, *(["--refresh"] if version else [])
        )

    def run_at(self, hospital: tuple[str, str], *arguments: str) -> None:
        """Run a `collegium hospital` command."""
        config = f"--config={self.hub.layout.hospital_settings(*hospital)}"
        command: list[str | Path] = [BIN / "collegium", "hospital", *arguments, config]
        self.hub.supervisor.run(f"staff-{'-'.join(hospital)}", command, timeout_s=READY_TIMEOUT_S)

    def start_api(self, name: str, machine: str, settings_file: Path) -> None:
        """Serve a machine's REST API as the daemon `NAME-api`."""
        set_settings(settings_file, api={"port": (port := reserve_port())})
        self.apis[name] = f"http://127.0.0.1:{port}", authorize(settings_file, Scope.READ)
        command: list[str | Path] = [
            BIN / "collegium",
            machine,
            "start",
            "--only=api",
            f"--config={settings_file}",
        ]
        self.hub.supervisor.launch(f"{name}-api", command)


@contextmanager
def run_machines(folder: Path, rounds: int) -> Iterator[Machines]:
    """Start a consortium in which a private and a waived task have this many rounds between them."""
    (layout := RunLayout(folder)).make()
    rows = [row for seed in range(len(HOSPITALS)) for row in make_table(PATIENTS, 100 * seed)]
    options: dict[str, Any] = {"rounds": rounds // 2, "model_cache": folder / "models"}
    private = collegium.draft(rows[:PATIENTS], kind="tabular-classification", private=True, **options)
    options["rounds"] = rounds - rounds // 2
    waived = collegium.draft(make_stays(PATIENTS), kind="tabular-regression", private=False, **options)
    private = private.update(name="private", purpose="Runs for many rounds.")
    waived = waived.update(name="waived", purpose="Runs for many rounds.")
    studies = [
        Study(1, "default", _set_terms(private.build(layout.task))),
        Study(2, "stays", _set_terms(waived.build(folder / "second-task"))),
    ]
    partition: dict[str, dict[str, range]] = {name: {} for name in NETWORKS}
    for index, (network, name) in enumerate(HOSPITALS):
        partition[network][name] = range(index * PATIENTS, (index + 1) * PATIENTS)
    consortium = create_installed_consortium(private, studies[0].built, rows, partition, layout)
    with contain_processes(), closing(BuiltinChainHub(layout)) as hub:
        hub.supervisor.share_imports(trains=True)
        hub.found()
        deployed = DeployedConsortium.start(consortium, hub, Hosts(), Console(), {})
        machines, second = Machines(hub, studies, {}), studies[1]
        for network in NETWORKS:
            machines.start_api(f"node-{network}", "node", layout.node_settings(network))
        for hospital in HOSPITALS:
            machines.start_api("-".join(hospital), "hospital", layout.hospital_settings(*hospital))
            machines.register(hospital, second, 0)
            machines.run_at(hospital, "waive", second.dataset, "--yes")
            grant = (f"--dataset={second.dataset}", f"--rounds={second.built.terms.rounds}")
            machines.run_at(hospital, "approve", f"--spec={second.built.folder}/task.json", *grant, "--yes")
        for study in studies:
            own = replace(deployed, consortium=replace(consortium, task=study.built))
            assert own.create_task() == study.number
        yield machines


def _set_terms(task: BuiltTask) -> BuiltTask:
    """Let two networks play every round. The deadlines stay hours away, so that none can end a stall."""
    return replace(task, terms=task.terms.model_copy(update={"min_seats": 2, "early_stopping_rounds": 0}))
