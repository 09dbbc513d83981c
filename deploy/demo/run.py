"""The main job of a local run, from an empty folder to the report; reads top to bottom."""

import sys
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

from rich.console import Console

from collegium.cli.output import CommandError
from collegium.client.api import Client
from contracts.api.rounds import RoundResponse
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.phase import Phase
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from deploy.demo import icd10, random_llama, toy_data
from deploy.demo.baselines import train_baselines
from deploy.demo.commands import CommandRunner
from deploy.demo.council import THRESHOLD, council_approval, create_council, start_council
from deploy.demo.custom_data import DEMO_MODEL
from deploy.demo.enrolment import enrol_networks
from deploy.demo.evaluation import BASE, TRAINED, Evaluation, Evaluator
from deploy.demo.federations import start_hospitals
from deploy.demo.hospitals import HOSPITALS, MIN_RECORDS_FOR_GROUPS, write_policies
from deploy.demo.hosts import Hosts
from deploy.demo.layout import RunLayout, write_json
from deploy.demo.networks import POISONING_COMMAND, NetworkNode, approve_task, build_node_options
from deploy.demo.profile import HOSPITALS_PER_NETWORK, MIN_PHASE_S, InnerMode, Profile
from deploy.demo.progress import RoundWatcher
from deploy.demo.report import (
    AuditReport,
    MoneyReport,
    RunReport,
    TestSetReport,
    build_round_report,
    build_test_set_report,
    print_samples,
)
from deploy.demo.services import (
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
from deploy.demo.supervisor import DemoError, Supervisor
from deploy.demo.treasury import create_funder, fund_task, wait_for_payout
from deploy.hub.proxy import find_nginx
from tier_local.training.model_cache import model_path
from tier_local.training.records import HELDOUT_FILE, count_lines

COMMAND_TIMEOUT_S = 120.0
INIT_ADAPTER_TIMEOUT_S = 600.0
MODEL_TIMEOUT_S = 3_600.0
"""A base model may come from a hub first."""
MAY_ASK_A_HUB = {"HF_HUB_OFFLINE": "0", "TRANSFORMERS_OFFLINE": "0"}
"""For the commands that take a base model; all others of a run are offline."""
SHOWN_ANSWERS = 3


@dataclass(frozen=True)
class CustomData:
    """People's own records and base model instead of the profile's."""

    file: Path
    columns: tuple[str, ...]
    """WHAT=NAME, as ``collegium local data check --column`` takes them."""
    model: str


@dataclass(frozen=True)
class DemoOptions:
    """What the person who starts a run chooses."""

    seed: int
    inner: InnerMode
    baselines: bool
    model_cache: Path
    own: CustomData | None = None
    money: bool = False
    inner_commands: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Network → what it runs in place of the inner tier, for those that do not behave."""


@dataclass
class Stopwatch:
    """Seconds of each named part of the run."""

    seconds: dict[str, float] = field(default_factory=dict)

    def time(self, part: str, work: Callable[[], Any]) -> Any:
        """Do the work and note how long it took."""
        start_s = time.monotonic()
        try:
            return work()
        finally:
            self.seconds[part] = round(time.monotonic() - start_s, 2)


class DemoRun:
    """One run of the whole of Collegium on this machine."""

    def __init__(
        self,
        profile: Profile,
        layout: RunLayout,
        options: DemoOptions,
        console: Console,
        hosts: Hosts | None = None,
    ) -> None:
        """``hosts`` says who runs where; all on this machine, unless it is given."""
        self._profile = profile
        self._layout = layout
        self._options = options
        self._console = console
        self._hosts = hosts or Hosts()
        self.addresses = HubAddresses.free(self._hosts.hub)
        environment = common_environment()
        self._commands = CommandRunner(layout.logs, environment)
        self._supervisor = Supervisor(layout.logs, environment)
        self._test_set = Evaluator(self._commands, layout, options.model_cache)
        self._stopwatch = Stopwatch()
        self._answers: Sequence[Mapping[str, Any]] = ()

    @cached_property
    def _hub(self) -> Client:
        """The admin's session; there is a token once the hub is set up."""
        return Client(self.addresses.hub_url, (self._layout.tokens / "admin").read_text().strip())

    def run(self) -> RunReport:
        """Do everything; the daemons are still up afterwards.

        Raises:
            LauncherError, HubError: something failed; the message says what.
        """
        start_s = time.monotonic()
        try:
            find_nginx()  # before minutes of work
        except CommandError as error:
            raise DemoError(str(error)) from error
        self._console.print("preparing hospital data and the first adapter")
        self._stopwatch.time("prepare", self._prepare)
        self._console.print(
            "starting the chain, the orchestrator, the council, Flower and the networks' nodes"
        )
        nodes = self._stopwatch.time("start", self._start)
        if self._options.inner is InnerMode.DEPLOYED:
            self._console.print(f"starting the {len(HOSPITALS)} hospitals of each network")
            self._stopwatch.time("federations", self._start_hospitals)
        self.say_where_the_dashboard_is()
        task = self._stopwatch.time("task", lambda: self._create_task(nodes))
        rounds, measured = self._stopwatch.time("rounds", lambda: self._follow_rounds(task))
        self._console.print("measuring the test set, verifying every round, exporting the adapter")
        alone = self._stopwatch.time("baselines", lambda: self._train_alone(nodes, rounds))
        money = wait_for_payout(self._supervisor, self._hub, task) if self._options.money else None
        fault, audit = self._stopwatch.time("verify", lambda: self._verify(task))
        self._stopwatch.time("export", lambda: self._export(rounds))
        test_set = self._stopwatch.time(
            "test_set",
            lambda: build_test_set_report(
                measured[min(measured)].result()[BASE],
                {number: each.result()[TRAINED] for number, each in measured.items()},
                alone,
            ),
        )
        self._answers = measured[max(measured)].result()[TRAINED].answers
        # Anew: the hub may see a round close before it has counted the gas of its last transactions.
        rounds = list(self._hub.rounds(task))
        report = self._report(nodes, rounds, test_set, money, fault, audit, time.monotonic() - start_s)
        write_json(self._layout.report, report.to_json())
        return report

    def stay(self) -> None:
        """Keep everything up until it is stopped from outside, or a daemon dies."""
        while True:
            self.check()
            time.sleep(1.0)

    def check(self) -> None:
        """Raise ``DaemonExitedError`` if a daemon has ended."""
        self._supervisor.check()

    def stop(self) -> None:
        """Stop every daemon."""
        self._test_set.close()
        self._supervisor.stop()

    # --- the steps, in their order ---------------------------------------------------------------

    def _prepare(self) -> None:
        draft = self._profile.draft
        if self._options.own is not None:
            draft = self._deal(self._options.own)
        elif self._profile.name == "demo":
            icd10.build(self._options.seed, self._layout.data, self._profile.networks, HOSPITALS_PER_NETWORK)
            self._add_model(DEMO_MODEL)
        else:
            toy_data.build(
                self._options.seed, self._layout.data, self._profile.networks, HOSPITALS_PER_NETWORK
            )
            made = self._layout.folder / "random-llama"
            random_llama.write(made)
            self._add_model("folder:random-llama", "--path", made)
        self._commands.run(
            "init-adapter",
            [
                *(sys.executable, "-P", "-m", "tier_local", "init-adapter", "--draft", draft),
                *("--model-cache", self._options.model_cache, "--out", self._layout.task),
            ],
            timeout_s=INIT_ADAPTER_TIMEOUT_S,
        )
        spec = TaskSpec.parse(self._layout.spec.read_bytes())
        fewest = min(map(count_lines, self._layout.data.glob(f"*/*/{HELDOUT_FILE}")))
        for name in self._profile.networks:
            write_policies(self._layout, name, spec.digest, has_few_records=fewest < MIN_RECORDS_FOR_GROUPS)

    def _deal(self, own: CustomData) -> Path:
        """Deal the file to the hospitals; the draft of a task for it."""
        draft = self._layout.folder / "draft.json"
        said = self._commands.run(
            "own-data",
            [
                *(sys.executable, "-P", "-m", "deploy.demo.custom_data", own.file, "--model", own.model),
                *(f"--column={column}" for column in own.columns),
                *("--model-cache", self._options.model_cache, "--seed", str(self._options.seed)),
                *("--draft", draft, "--data", self._layout.data),
            ],
            timeout_s=MODEL_TIMEOUT_S,
            environment=MAY_ASK_A_HUB,
        )
        self._console.print(said.strip(), markup=False, soft_wrap=True)
        return draft

    def _add_model(self, source: str, *options: str | Path) -> None:
        self._commands.run(
            "model",
            [
                *(BIN / "collegium", "local", "model", "add", source, *options),
                *("--model-cache", self._options.model_cache),
            ],
            timeout_s=MODEL_TIMEOUT_S,
            environment=MAY_ASK_A_HUB,
        )

    def _start_hospitals(self) -> None:
        start_hospitals(
            self._supervisor, self._layout, self._hosts, self._profile.networks, self._options.model_cache
        )

    def _start(self) -> list[NetworkNode]:
        layout, addresses, names = self._layout, self.addresses, self._profile.networks
        start_chain(self._supervisor, layout, addresses)
        self._make_hub()
        start_hub(self._supervisor, layout, addresses, self._hub)
        start_council(self._supervisor, layout, addresses)
        new = build_node_options(
            layout,
            addresses,
            self._hosts,
            names,
            model_cache=self._options.model_cache,
            inner=self._options.inner,
            inner_commands=self._options.inner_commands,
        )
        nodes = enrol_networks(self._supervisor, layout, addresses, self._hub, new)
        wait_for_flower_keys(self._supervisor, layout, len(nodes))
        start_nodes(self._supervisor, layout, names, self._hosts)
        return nodes

    def _make_hub(self) -> None:
        fund_gas(self.addresses.rpc_url, create_account(self._layout.keys / "relayer"))
        self._collegium(
            *("hub", "init", *hub_init_options(self.addresses)),
            *(f"--member={member}" for member in create_council(self._layout)),
            *("--threshold", str(THRESHOLD), "--min-phase-s", str(MIN_PHASE_S)),
            *(create_funder(self._layout, self.addresses) if self._options.money else ()),
        )

    def _create_task(self, nodes: list[NetworkNode]) -> int:
        layout = self._layout
        spec = TaskSpec.parse(layout.spec.read_bytes())
        treasury = Deployment.parse(layout.deployment.read_bytes()).treasury
        chosen = {**self._profile.terms, "gate": treasury or ZERO_ADDRESS}
        terms = Terms.parse(
            {**chosen, "spec_digest": spec.digest, "initial_adapter_digest": spec.initial_adapter_digest}
        )
        write_json(layout.task / "terms.json", chosen)
        with council_approval(layout, CreateTask(terms=terms)):
            created = self._collegium(
                *("task", "create", "--folder", str(layout.task)),
                *("--terms", str(layout.task / "terms.json"), "--wait"),
            )
        task = int(created["task"])
        approve_task(self._commands, layout, self._hosts, nodes, task)
        if self._options.money:
            self._supervisor.wait_for(
                lambda: len(self._hub.task(task).approved) == len(nodes), "the approvals", COMMAND_TIMEOUT_S
            )
            fund_task(self._commands, layout, self.addresses, task, nodes)
        return task

    def _follow_rounds(
        self, task: int
    ) -> tuple[list[RoundResponse], dict[int, "Future[Mapping[str, Evaluation]]"]]:
        """All rounds, and by number the measurements of those that were played."""
        watcher = RoundWatcher(self._hub, self._layout, self._supervisor, self._console)
        terms = self._hub.task(task).terms
        closed: list[RoundResponse] = []
        measured: dict[int, Future[Mapping[str, Evaluation]]] = {}
        while len(measured) < terms.rounds:
            if self._hub.task(task).status == "paused":
                raise DemoError(f"the task is paused after {len(closed)} rounds; see {self._layout.logs}")
            resource = watcher.follow(task, len(closed) + 1, terms.longest_round_s)
            closed.append(resource)
            if resource.phase is not Phase.ABORTED:
                is_shown = self._options.own is not None and len(measured) + 1 == terms.rounds
                measured[resource.round] = self._test_set.evaluate_round(
                    self._hub, resource, is_first=not measured, answers=SHOWN_ANSWERS if is_shown else 0
                )
        return closed, measured

    def _train_alone(
        self, nodes: list[NetworkNode], rounds: list[RoundResponse]
    ) -> Mapping[str, Evaluation] | None:
        if not self._options.baselines:
            return None
        proposers = [proposal.node for resource in rounds for proposal in resource.proposals]
        inner_rounds = {node.name: proposers.count(node.address) for node in nodes}
        return train_baselines(self._commands, self._layout, self._test_set, inner_rounds)

    def _verify_command(self, task: int) -> list[str]:
        return [
            *("verify", "--task", str(task), "--rpc-url", self.addresses.rpc_url),
            *("--deployment", str(self._layout.deployment), "--artifacts", str(self._layout.artifacts)),
            *("--signers", str(self._layout.pinned_council)),
        ]

    def _verify(self, task: int) -> tuple[str | None, AuditReport | None]:
        """What is wrong with the task's rounds or the hub's audit log, if anything, and what the log holds.

        The rounds are recomputed, and the log's hashes; its epochs are held against the chain.
        """
        try:
            self._collegium(*self._verify_command(task))
            audit = AuditReport.model_validate(self._collegium("audit", "verify", "--from-database"))
        except DemoError as error:
            return str(error), None
        return None, audit

    def _export(self, rounds: list[RoundResponse]) -> None:
        adapter = self._layout.task / "final.safetensors"
        self._hub.download(rounds[-1].aggregate_digest or rounds[-1].parent_digest, adapter)
        spec = TaskSpec.parse(self._layout.spec.read_bytes())
        self._commands.run(
            "export",
            [
                *(BIN / "collegium", "local", "export", "--task", self._layout.spec, "--adapter", adapter),
                *("--model-cache", self._options.model_cache, "--out", self._layout.result),
                *("--rounds", str(self._profile.terms["rounds"])),
                *self._base_name(spec),
            ],
            timeout_s=COMMAND_TIMEOUT_S,
        )

    def _base_name(self, spec: TaskSpec) -> list[str | Path]:
        """How ``export`` names the base model: as its hub does, else by its folder here."""
        if spec.base_model.source.kind == "hub":
            return []
        return ["--base", model_path(spec.base_model.digest, self._options.model_cache).resolve()]

    def _report(
        self,
        nodes: list[NetworkNode],
        rounds: list[RoundResponse],
        test_set: TestSetReport,
        money: MoneyReport | None,
        fault: str | None,
        audit: AuditReport | None,
        seconds_total: float,
    ) -> RunReport:
        network_by_node = {node.address: node.name for node in nodes}
        commands = self._options.inner_commands
        poisoned = next((node for node in nodes if commands.get(node.name) == POISONING_COMMAND), None)
        points = {node.address: 0 for node in nodes}
        for resource in rounds:
            for earned in resource.points:
                points[earned.node] += earned.points
        return RunReport(
            profile=self._profile.name,
            seed=self._options.seed,
            inner=self._options.inner,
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
            verified=fault is None,
            fault=fault,
            audit=audit,
            adapter_folder=str(self._layout.result),
            seconds=self._stopwatch.seconds,
            seconds_total=round(seconds_total, 2),
        )

    # --- small helps --------------------------------------------------------------------------------

    def _collegium(self, *arguments: str, secret_output: bool = False) -> Any:
        """What a ``collegium`` command answers under ``data``, run with the orchestrator's settings."""
        envelope = self._commands.run_json(
            "collegium-" + arguments[0],
            [BIN / "collegium", *arguments, "--json"],
            timeout_s=COMMAND_TIMEOUT_S,
            environment=hub_environment(self._layout),
            host=self._hosts.hub,
            secret_output=secret_output,
        )
        return envelope["data"]

    def say_what_to_do_next(self, report: RunReport) -> None:
        """What the model answers, where the adapter and the report lie, and how to verify."""
        if self._answers:
            print_samples(self._answers, self._console)
        verdict = "every round was recomputed and is right" if report.verified else f"NO: {report.fault}"
        self._console.print(f"verified: {verdict}")
        if report.audit is not None:
            self._console.print(
                f"audit log: {report.audit.rows} rows as written, {report.audit.anchored_rows} of them as "
                f"anchored on chain in {report.audit.epochs} epochs"
            )
        self._console.print(f"adapter (PEFT): {report.adapter_folder}")
        self._console.print(f"report: {self._layout.report}")
        self._console.print(
            f"verify again while the chain runs (KEEP=1): {Path(sys.executable).with_name('collegium')} "
            + " ".join(self._verify_command(1)),
            soft_wrap=True,
        )

    def say_where_the_dashboard_is(self) -> None:
        """A link that signs in once, within some minutes."""
        token_file = self._layout.tokens / "auditor"
        # Whoever has the link can sign in.
        link = self._collegium("dashboard-link", "--token-file", str(token_file), secret_output=True)["url"]
        self._console.print(f"dashboard: {link}", soft_wrap=True)
        self._console.print(
            f"  (open it and press Sign in: it works once;\n"
            f"  later: {self.addresses.hub_url} with the token in {token_file};\n"
            "  docs/how-to/dashboard.md says how to be the administrator)",
            soft_wrap=True,
        )
