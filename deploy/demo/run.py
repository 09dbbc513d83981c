"""One run of the demo, from an empty folder to the report. ``DemoRun.run`` lists the steps."""

import shlex
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from itertools import product, starmap
from pathlib import Path
from typing import Any

from rich.console import Console

from collegium.client.api import Client
from contracts.api.rounds import RoundResponse
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.phase import Phase
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from deploy.consortium.deployed.commands import CommandRunner, WarmCommandRunner
from deploy.consortium.deployed.council import THRESHOLD, council_approval, create_council, start_council
from deploy.consortium.deployed.enrolment import enrol_networks
from deploy.consortium.deployed.federations import start_hospitals
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.networks import (
    POISONING_BACKEND,
    NetworkNode,
    approve_task,
    build_node_options,
)
from deploy.consortium.deployed.progress import RoundWatcher, show_step
from deploy.consortium.deployed.services import (
    BIN,
    HubAddresses,
    common_environment,
    create_account,
    fund_gas,
    hub_environment,
    hub_init_options,
    start_chain,
    start_hub,
    start_nodes,
    wait_for_flower_keys,
)
from deploy.consortium.deployed.supervisor import ConsortiumError, Supervisor
from deploy.consortium.deployed.treasury import create_funder, fund_task, wait_for_payout
from deploy.consortium.hospitals import MIN_RECORDS_FOR_GROUPS, require_privacy, write_policies
from deploy.consortium.layout import RunLayout, write_json
from deploy.demo import icd10, random_llama, toy_data
from deploy.demo.baselines import train_baselines
from deploy.demo.custom_data import DEMO_MODEL
from deploy.demo.evaluation import TRAINED, Evaluation, Evaluator
from deploy.demo.learning_curve import plot_learning_curve
from deploy.demo.profile import MIN_PHASE_S, InnerMode, Profile
from deploy.demo.report import (
    AuditReport,
    MoneyReport,
    RunReport,
    TestSetReport,
    build_round_report,
    build_test_set_report,
)
from deploy.hub.ports import is_port_in_use
from deploy.hub.proxy import find_nginx
from tier_local.data.records import HELDOUT_FILE, count_lines
from tier_local.hospital.operations import Hospital
from tier_local.models.model_cache import model_path
from tier_local.provisioning.provision import shared_nvflare_process
from tier_local.tasks.task import Task

COMMAND_TIMEOUT_S = 120.0
INIT_ADAPTER_TIMEOUT_S = 600.0
MODEL_TIMEOUT_S = 3_600.0
"""Long enough to download a base model."""
ONLINE_ENVIRONMENT = {"HF_HUB_OFFLINE": "0", "TRANSFORMERS_OFFLINE": "0"}
"""For the commands that fetch the base model. All other processes run offline."""
NUM_SAMPLES = 3
"""Sample completions to show after a run on custom data."""


@dataclass(frozen=True)
class CustomData:
    """The user's data file and base model, which replace the profile's."""

    file: Path
    columns: tuple[str, ...]
    """Column mappings, as for ``collegium check --column``."""
    model: str


@dataclass(frozen=True)
class DemoOptions:
    """The user's choices for a run; see ``collegium demo --help``."""

    seed: int
    baselines: bool
    model_cache: Path
    custom_data: CustomData | None = None
    money: bool = False
    proxy: bool = False
    inner: InnerMode = InnerMode.DEPLOYED
    inner_backends: Mapping[str, str] = field(default_factory=dict)
    """Classes that replace the inner tier of misbehaving networks, by network name."""


class DemoHub:
    """The chain and the hub of a run, and the supervisor that its other daemons share.

    Args:
        layout: The run's paths.
        addresses: Where the chain and the hub listen.
    """

    def __init__(self, layout: RunLayout, addresses: HubAddresses) -> None:
        self.layout = layout
        self.addresses = addresses
        self.commands = WarmCommandRunner(layout.logs, common_environment())
        self.supervisor = Supervisor(layout.logs, common_environment())

    @cached_property
    def client(self) -> Client:
        """A client with the admin's token, which exists once the hub is initialised."""
        return Client(self.addresses.hub_url, (self.layout.tokens / "admin").read_text().strip())

    def reopen(self) -> None:
        """Restart the chain and the hub from the state that a finished run saved.

        Raises:
            ConsortiumError: One of the run's ports is taken, or a daemon does not start.
        """
        addresses = self.addresses
        for port in (addresses.chain_port, addresses.api_port, addresses.superlink_port):
            if is_port_in_use((addresses.host.address, port)):
                raise ConsortiumError(
                    f"this run needs port {port}, which is in use: stop the program that holds it"
                )
        start_chain(self.supervisor, self.layout, addresses)
        start_hub(self.supervisor, self.layout, addresses, self.client)

    def run_command(self, *arguments: str, secret_output: bool = False) -> Any:
        """Run ``collegium ARGUMENTS --json`` with the hub's settings, and return the result's ``data`` field.

        The output is appended to a log file; ``secret_output`` keeps stdout out of it.

        Raises:
            ConsortiumError: The command failed or timed out.
        """
        envelope = self.commands.run_json(
            "collegium-" + arguments[0],
            [BIN / "collegium", *arguments, "--json"],
            timeout_s=COMMAND_TIMEOUT_S,
            environment=hub_environment(self.layout),
            host=self.addresses.host,
            secret_output=secret_output,
        )
        return envelope["data"]

    def verify_arguments(self, task: int) -> list[str]:
        """Return the arguments of the ``collegium`` command that verifies a task."""
        return [
            *("verify", "--task", str(task), "--rpc-url", self.addresses.rpc_url),
            *("--deployment", str(self.layout.deployment), "--artifacts", str(self.layout.artifacts)),
            *("--signers", str(self.layout.pinned_council)),
        ]

    def sign_in_instructions(self) -> str:
        """Create a one-time dashboard link for the auditor, and return it with instructions."""
        token_file = str(self.layout.tokens / "auditor")
        # The link is a credential, so it must not be logged.
        link = self.run_command("admin", "dashboard-link", "--token-file", token_file, secret_output=True)[
            "url"
        ]
        return (
            f"Dashboard: {link}\n"
            "  Open the link and press Sign in. It works once, within 15 minutes.\n"
            f"  To sign in again: {self.addresses.hub_url} with the token in {shlex.quote(token_file)}"
        )

    def wait_forever(self) -> None:
        """Block until a signal handler raises, or raise ``DaemonExitedError`` if a daemon exits."""
        self.commands.close()
        while True:
            self.supervisor.check()
            time.sleep(1.0)

    def stop(self) -> None:
        """Stop every daemon, and any running command."""
        self.commands.close()
        self.supervisor.stop()


class DemoRun:
    """One run of a whole consortium: set-up, federated training, verification and export.

    Args:
        profile: The task and the networks.
        layout: The run's paths; the folders must exist.
        options: The user's choices.
        console: Receives the progress output.
        hosts: Where each party runs; by default, all on this machine. Other hosts need ``options.proxy``.
    """

    def __init__(
        self,
        profile: Profile,
        layout: RunLayout,
        options: DemoOptions,
        console: Console,
        hosts: Hosts | None = None,
    ) -> None:
        self._profile = profile
        self._layout = layout
        self._options = options
        self._console = console
        self._hosts = hosts or Hosts()
        self.hub = DemoHub(layout, HubAddresses.allocate(self._hosts.hub, proxy=options.proxy))
        self.samples: Sequence[Mapping[str, Any]] = ()
        """Sample completions of the final model, after a run on custom data."""
        self._commands = CommandRunner(layout.logs, common_environment())
        self._model_commands = WarmCommandRunner(layout.logs, common_environment())
        """Runs the commands that need PyTorch, alongside the hub's."""
        self._background = ThreadPoolExecutor(max_workers=1, thread_name_prefix="initial-adapter")
        self._supervisor = self.hub.supervisor
        self._evaluator = Evaluator(self._model_commands, layout, options.model_cache)
        self._seconds: dict[str, float] = {}

    def run(self) -> RunReport:
        """Run the demo: prepare data, start all services, train the task, then verify and export the result.

        Writes and returns the report, and plots the learning curve. A failed verification is recorded in the
        report, not raised. The daemons keep running until ``stop`` is called.

        Raises:
            CommandError: A step failed, or the proxy was requested and nginx is not installed.
            HubError: The hub is unreachable or rejected a request.
        """
        start_s = time.monotonic()
        nodes = self.start()
        # Queued now, because the CPU is free while the task waits for the council and the chain.
        base = self._evaluator.evaluate_base()
        self._console.print(self.hub.sign_in_instructions(), markup=False, soft_wrap=True)
        with self._step("task", "Creating the task and collecting the networks' approvals"):
            task = self.create_task(nodes)
        with self._timed("rounds"):
            rounds, evaluations = self._follow_rounds(task)
        baselines, money = None, None
        if self._options.baselines:
            with self._step("baselines", "Training each network alone, as a baseline"):
                baselines = self._train_baselines(nodes, rounds)
        if self._options.money:
            with self._step("payout", "Waiting for the payout"):
                money = wait_for_payout(self._supervisor, self.hub.client, task)
        with self._step("verify", "Verifying every round and the audit log"):
            verification_error, audit = self._verify(task)
        with self._step("export", "Exporting the adapter"):
            self._export(rounds)
        with self._step("test_set", "Evaluating on the test set"):
            results = {number: future.result() for number, future in evaluations.items()}
        if self._profile.is_private and self._options.inner is InnerMode.DEPLOYED:
            self._print_privacy_spent()
        self._model_commands.close()
        test_set = build_test_set_report(
            base.result(),
            {number: each[TRAINED] for number, each in results.items()},
            baselines,
        )
        self.samples = results[max(results)][TRAINED].samples
        # Fetch the rounds again: the hub may see a round close before it has counted all of its gas.
        rounds = list(self.hub.client.rounds(task))
        seconds = time.monotonic() - start_s
        report = self._build_report(nodes, rounds, test_set, money, verification_error, audit, seconds)
        write_json(self._layout.report, report.to_json())
        plot_learning_curve(test_set, self._layout.learning_curve)
        return report

    @shared_nvflare_process()
    def start(self) -> list[NetworkNode]:
        """Prepare the data, start the whole consortium without a task, and return the enrolled nodes.

        This is the first part of ``run``, and raises the same errors.
        """
        if self._options.proxy:
            find_nginx()  # Fail now, not after minutes of work.
        with self._step("prepare", "Preparing the hospitals' data and the base model"):
            task_prepared = self._background.submit(self._prepare_task, self._prepare())
        with self._step("start", "Starting the chain, the hub, the council and the networks' nodes"):
            nodes = self._start(task_prepared)
        if self._options.inner is InnerMode.DEPLOYED:
            with self._step("federations", "Starting the hospitals of each network"):
                self._start_hospitals()
        return nodes

    def stop(self) -> None:
        """Cancel pending evaluations and stop every daemon."""
        self._evaluator.close()
        self._background.shutdown(wait=False, cancel_futures=True)
        self._model_commands.close()
        self.hub.stop()

    @contextmanager
    def _timed(self, name: str) -> Iterator[None]:
        start_s = time.monotonic()
        yield
        self._seconds[name] = round(time.monotonic() - start_s, 2)

    @contextmanager
    def _step(self, name: str, description: str) -> Iterator[None]:
        with self._timed(name), show_step(self._console, description):
            yield

    def _prepare(self) -> Path:
        """Write the hospitals' data, fetch the base model, and return the task's draft."""
        draft, hospitals = self._profile.draft, self._profile.hospitals_per_network
        if self._options.custom_data is not None:
            draft = self._prepare_custom_data(self._options.custom_data)
        elif self._profile.name == "demo":
            sizes = icd10.PRIVATE_SIZES if self._profile.is_private else icd10.DEMO_SIZES
            icd10.build(self._options.seed, self._layout.data, self._profile.networks, hospitals, sizes)
            self._add_model(DEMO_MODEL)
        elif self._profile.name == "tiny":
            toy_data.build(self._options.seed, self._layout.data, self._profile.networks, hospitals)
            model_folder = self._layout.folder / "random-llama"
            random_llama.write(model_folder)
            self._add_model("folder:random-llama", "--path", model_folder)
        return draft

    def _prepare_task(self, draft: Path) -> None:
        """Create the initial adapter, the task's spec, and the hospitals' policies that approve it."""
        if self._profile.is_private and self._profile.name == "demo":
            texts = {"public_texts": str(self._layout.data / icd10.PUBLIC_TEXTS_FILE)}
            Task.load(draft).update(**texts).save(draft := self._layout.folder / "task.toml")
        self._model_commands.run(
            "init-adapter",
            [
                *(BIN / "collegium", "submit", draft, "--dry-run"),
                *("--model-cache", self._options.model_cache, "--out", self._layout.task),
            ],
            timeout_s=INIT_ADAPTER_TIMEOUT_S,
        )
        spec = TaskSpec.parse(self._layout.spec.read_bytes())
        fewest = min(map(count_lines, self._layout.data.glob(f"*/*/{HELDOUT_FILE}")))
        for name in self._profile.networks:
            write_policies(
                self._layout,
                name,
                spec.digest,
                self._profile.hospitals,
                has_few_records=fewest < MIN_RECORDS_FOR_GROUPS,
            )
            if self._profile.is_private and spec.privacy is not None:
                require_privacy(self._layout, name, spec.privacy)

    def _prepare_custom_data(self, data: CustomData) -> Path:
        """Partition the user's file among the hospitals, and return the task draft for it."""
        draft = self._layout.folder / "draft.json"
        summary = self._commands.run(
            "custom-data",
            [
                *(sys.executable, "-P", "-m", "deploy.demo.custom_data", data.file, "--model", data.model),
                *(f"--column={column}" for column in data.columns),
                *("--model-cache", self._options.model_cache, "--seed", str(self._options.seed)),
                *("--draft", draft, "--data", self._layout.data),
            ],
            timeout_s=MODEL_TIMEOUT_S,
            environment=ONLINE_ENVIRONMENT,
        )
        self._console.print(summary.strip(), markup=False, soft_wrap=True)
        return draft

    def _add_model(self, source: str, *options: str | Path) -> None:
        self._commands.run(
            "model",
            [
                *(BIN / "collegium", "hospital", "model", "add", source, *options),
                *("--model-cache", self._options.model_cache),
            ],
            timeout_s=MODEL_TIMEOUT_S,
            environment=ONLINE_ENVIRONMENT,
        )

    def _start(self, task_prepared: "Future[None]") -> list[NetworkNode]:
        layout, addresses, names = self._layout, self.hub.addresses, self._profile.networks
        addresses.save(layout.ports)
        start_chain(self._supervisor, layout, addresses)
        self._init_hub()
        start_hub(self._supervisor, layout, addresses, self.hub.client)
        start_council(self._supervisor, layout, addresses)
        task_prepared.result()
        node_options = build_node_options(
            layout,
            addresses,
            self._hosts,
            names,
            model_cache=self._options.model_cache,
            inner=self._options.inner,
            inner_backends=self._options.inner_backends,
        )
        nodes = enrol_networks(self._supervisor, layout, addresses, self.hub.client, node_options)
        wait_for_flower_keys(self._supervisor, layout, len(nodes))
        start_nodes(self._supervisor, layout, names, self._hosts)
        return nodes

    def _print_privacy_spent(self) -> None:
        files = starmap(
            self._layout.hospital_settings, product(self._profile.networks, self._profile.hospitals)
        )
        budgets = [each for file in files for each in Hospital.load(file).read_privacy_budget().tasks]
        if most := max(budgets, key=lambda each: each.epsilon, default=None):
            self._console.print(
                f"The {len(budgets)} hospitals each spent at most ε = {most.epsilon:.2f} "
                f"of {most.max_epsilon:g} per {most.unit}. Their servers saw only sums."
            )

    def _init_hub(self) -> None:
        addresses = self.hub.addresses
        fund_gas(addresses.rpc_url, create_account(self._layout.keys / "relayer"))
        self.hub.run_command(
            *("hub", "init", *hub_init_options(addresses)),
            *(f"--member={member}" for member in create_council(self._layout)),
            *("--threshold", str(THRESHOLD), "--min-phase-s", str(MIN_PHASE_S)),
            *(create_funder(self._layout, addresses) if self._options.money else ()),
        )

    def _start_hospitals(self) -> None:
        start_hospitals(
            self._supervisor, self._layout, self._hosts, self._profile.networks, self._options.model_cache
        )

    def create_task(self, nodes: list[NetworkNode]) -> int:
        """Have the council create the task and the nodes approve it; return its number."""
        layout = self._layout
        spec = TaskSpec.parse(layout.spec.read_bytes())
        treasury = Deployment.parse(layout.deployment.read_bytes()).treasury
        chosen = {**self._profile.terms, "gate": treasury or ZERO_ADDRESS}
        terms = Terms.parse(
            {**chosen, "spec_digest": spec.digest, "initial_adapter_digest": spec.initial_adapter_digest}
        )
        write_json(layout.task / "terms.json", chosen)
        with council_approval(layout, CreateTask(terms=terms)):
            created = self.hub.run_command(
                *("submit", str(layout.task)),
                *("--terms", str(layout.task / "terms.json"), "--wait"),
            )
        task = int(created["task"])
        approve_task(self.hub.commands, layout, self._hosts, nodes, task)
        if self._options.money:
            self._supervisor.wait_for(
                lambda: len(self.hub.client.task(task).approved) == len(nodes),
                "the approvals",
                COMMAND_TIMEOUT_S,
            )
            fund_task(self.hub.commands, layout, self.hub.addresses, task, nodes)
        return task

    def _follow_rounds(
        self, task: int
    ) -> tuple[list[RoundResponse], dict[int, "Future[Mapping[str, Evaluation]]"]]:
        """Wait for all rounds. Return them, and the evaluations of those not aborted by round number."""
        client = self.hub.client
        watcher = RoundWatcher(client, self._layout, self._supervisor, self._console)
        terms = client.task(task).terms
        closed: list[RoundResponse] = []
        evaluations: dict[int, Future[Mapping[str, Evaluation]]] = {}
        while len(evaluations) < terms.rounds:
            if client.task(task).status == "paused":
                raise ConsortiumError(
                    f"the task was paused after {len(closed)} rounds; see {self._layout.logs}"
                )
            resource = watcher.follow(task, len(closed) + 1, terms.longest_round_s)
            closed.append(resource)
            if resource.phase is not Phase.ABORTED:
                is_last = len(evaluations) + 1 == terms.rounds
                samples = NUM_SAMPLES if is_last and self._options.custom_data is not None else 0
                evaluations[resource.round] = self._evaluator.evaluate_round(
                    client, resource, is_first=not evaluations, samples=samples
                )
        return closed, evaluations

    def _train_baselines(
        self, nodes: list[NetworkNode], rounds: list[RoundResponse]
    ) -> Mapping[str, Evaluation]:
        proposers = [proposal.node for resource in rounds for proposal in resource.proposals]
        rounds_trained = {node.name: proposers.count(node.address) for node in nodes}
        return train_baselines(self._commands, self._layout, self._evaluator, rounds_trained)

    def _verify(self, task: int) -> tuple[str | None, AuditReport | None]:
        """Check the rounds and the audit log against the chain; return an error or the audit summary."""
        try:
            self.hub.run_command(*self.hub.verify_arguments(task))
            audit = AuditReport.model_validate(self.hub.run_command("audit", "verify", "--from-database"))
        except ConsortiumError as error:
            return str(error), None
        return None, audit

    def _export(self, rounds: list[RoundResponse]) -> None:
        run = self._layout.evaluations / "final"
        run.mkdir(parents=True, exist_ok=True)
        (run / "task.json").write_bytes(self._layout.spec.read_bytes())
        adapter = run / "adapter.safetensors"
        self.hub.client.download(rounds[-1].aggregate_digest or rounds[-1].parent_digest, adapter)
        spec = TaskSpec.parse(self._layout.spec.read_bytes())
        self._model_commands.run(
            "export",
            [
                *(BIN / "collegium", "export", run, self._layout.result),
                *("--model-cache", self._options.model_cache),
                *("--rounds", str(self._profile.terms["rounds"])),
                *self._base_model_options(spec),
            ],
            timeout_s=COMMAND_TIMEOUT_S,
        )

    def _base_model_options(self, spec: TaskSpec) -> list[str | Path]:
        """Make the exported adapter refer to the base model by its folder, unless it is from a model hub."""
        if spec.base_model.source.kind == "hub":
            return []
        return ["--base", model_path(spec.base_model.digest, self._options.model_cache).resolve()]

    def _build_report(
        self,
        nodes: list[NetworkNode],
        rounds: list[RoundResponse],
        test_set: TestSetReport,
        money: MoneyReport | None,
        verification_error: str | None,
        audit: AuditReport | None,
        seconds_total: float,
    ) -> RunReport:
        network_by_node = {node.address: node.name for node in nodes}
        backends = self._options.inner_backends
        poisoned = next((node for node in nodes if backends.get(node.name) == POISONING_BACKEND), None)
        points = {node.address: 0 for node in nodes}
        for resource in rounds:
            for earned in resource.points:
                points[earned.node] += earned.points
        return RunReport(
            profile=self._profile.name,
            seed=self._options.seed,
            poisoned_network=poisoned.name if poisoned else None,
            test_set=test_set,
            rounds=tuple(
                build_round_report(
                    resource,
                    network_by_node,
                    poisoned.address if poisoned else None,
                    self._layout.coordinator_journal,
                )
                for resource in rounds
            ),
            points=points,
            money=money,
            networks=network_by_node,
            verified=verification_error is None,
            verification_error=verification_error,
            audit=audit,
            adapter_folder=str(self._layout.result),
            seconds=self._seconds,
            seconds_total=round(seconds_total, 2),
        )
