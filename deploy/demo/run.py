"""One run of the demo, from an empty folder to the report. ``DemoRun.run`` lists the steps."""

import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import product, starmap
from pathlib import Path

from rich.console import Console

from collegium.cli.output import progress_bars
from collegium.task_folder import BuiltTask
from contracts.api.rounds import RoundResponse
from contracts.task import TaskSpec
from deploy.consortium.consortium import Consortium
from deploy.consortium.deployed.commands import CommandRunner, WarmCommandRunner
from deploy.consortium.deployed.consortium import DeployedConsortium
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.hub import COMMAND_TIMEOUT_S, LocalHub
from deploy.consortium.deployed.networks import InnerMode
from deploy.consortium.deployed.progress import show_step
from deploy.consortium.deployed.services import (
    BIN,
    HubAddresses,
    common_environment,
)
from deploy.consortium.deployed.supervisor import ConsortiumError
from deploy.consortium.deployed.treasury import MoneyReport, wait_for_payout
from deploy.consortium.layout import RunLayout, write_json
from deploy.consortium.partition import find_hospitals
from deploy.consortium.poison import POISONING_BACKEND
from deploy.demo import icd10, random_llama, toy_data
from deploy.demo.custom_data import DEMO_MODEL
from deploy.demo.evaluation import BackgroundEvaluator
from deploy.demo.learning_curve import plot_learning_curve
from deploy.demo.profile import Profile
from deploy.demo.report import (
    AuditReport,
    RunReport,
    TestSetReport,
    build_round_report,
    build_test_set_report,
)
from deploy.hub.proxy import find_nginx
from tier_local.data.records import HELDOUT_FILE, count_lines
from tier_local.evaluation.results import BASE, Evaluation, Sample
from tier_local.hospital.operations import Hospital
from tier_local.models.model_cache import model_path
from tier_local.tasks.task import Task

INIT_ADAPTER_TIMEOUT_S = 600.0
MODEL_TIMEOUT_S = 3_600.0
"""Long enough to download a base model."""
ONLINE_ENVIRONMENT = {"HF_HUB_OFFLINE": "0", "TRANSFORMERS_OFFLINE": "0"}
"""For the commands that fetch the base model. All other processes run offline."""
MIN_RECORDS_FOR_GROUPS = 10
"""Held-out records per hospital: twice the default ``min_group_records``, as some may be too long to use."""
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
        self.hub = LocalHub(layout, HubAddresses.allocate(self._hosts.hub, proxy=options.proxy))
        self.samples: Sequence[Sample] = ()
        """Sample completions of the final model, after a run on custom data."""
        self._commands = CommandRunner(layout.logs, common_environment())
        self._model_commands = WarmCommandRunner(layout.logs, common_environment())
        """Runs the commands that need PyTorch, alongside the hub's."""
        self._background = ThreadPoolExecutor(max_workers=1, thread_name_prefix="initial-adapter")
        self._supervisor = self.hub.supervisor
        self._evaluator = BackgroundEvaluator(self._model_commands, layout, options.model_cache)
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
        running = self.start()
        # Queued now, because the CPU is free while the task waits for the council and the chain.
        base = self._evaluator.evaluate(BASE, None)
        self._console.print(self.hub.sign_in_instructions(), markup=False, soft_wrap=True)
        with self._timed("task"):
            task = running.create_task()
        with self._timed("rounds"):
            evaluations = self._evaluate_rounds(running, task)
        baselines: Mapping[str, Evaluation] = {}
        money = None
        if self._options.baselines:
            with self._timed("baselines"):
                baselines = self._train_baselines(running.consortium)
        if self._options.money:
            with self._step("payout", "Waiting for the payout"):
                money = wait_for_payout(self._supervisor, self.hub.client, task)
        with self._step("verify", "Verifying every round and the audit log"):
            verification_error, audit = self._verify(task)
        with self._step("export", "Exporting the adapter"):
            self._export(list(self.hub.client.rounds(task)))
        with self._step("test_set", "Evaluating on the test set"):
            results = {number: future.result() for number, future in evaluations.items()}
        if self._profile.is_private and self._options.inner is InnerMode.DEPLOYED:
            self._print_privacy_spent()
        self._model_commands.close()
        test_set = build_test_set_report(base.result(), results, baselines)
        self.samples = results[max(results)].samples
        # Fetch the rounds last: the hub may see a round close before it has counted all of its gas.
        rounds = list(self.hub.client.rounds(task))
        seconds = time.monotonic() - start_s
        report = self._build_report(running, rounds, test_set, money, verification_error, audit, seconds)
        write_json(self._layout.report, report.to_json())
        plot_learning_curve(test_set, self._layout.learning_curve)
        return report

    def start(self) -> DeployedConsortium:
        """Prepare the data, and start the whole consortium without a task.

        This is the first part of ``run``, and raises the same errors.
        """
        if self._options.proxy:
            find_nginx()  # Fail now, not after minutes of work.
        with self._step("prepare", "Preparing the hospitals' data and the base model"):
            consortium = self._background.submit(self._create_consortium, self._prepare_data_and_model())
        options = self._options
        with self._step("hub", "Starting the chain, the hub and the council"):
            self.hub.start(money=options.money)
        with self._timed("networks"):
            return DeployedConsortium.start(
                consortium.result(),
                self.hub,
                self._hosts,
                self._console,
                options.inner_backends,
                options.inner,
            )

    def stop(self) -> None:
        """Cancel pending evaluations and stop every daemon."""
        self._evaluator.close()
        self._background.shutdown(wait=False, cancel_futures=True)
        self._model_commands.close()
        self.hub.close()

    @contextmanager
    def _timed(self, name: str) -> Iterator[None]:
        start_s = time.monotonic()
        yield
        self._seconds[name] = round(time.monotonic() - start_s, 2)

    @contextmanager
    def _step(self, name: str, description: str) -> Iterator[None]:
        with self._timed(name), show_step(self._console, description):
            yield

    def _prepare_data_and_model(self) -> Path:
        """Write the hospitals' data, fetch the base model, and return the task's draft."""
        draft, hospitals = self._profile.draft, self._profile.hospitals_per_network
        if self._options.custom_data is not None:
            draft = self._prepare_custom_data(self._options.custom_data)
        elif self._profile.name == "demo":
            sizes = icd10.PRIVATE_SIZES if self._profile.is_private else icd10.DEMO_SIZES
            icd10.build(self._options.seed, self._layout.data, self._profile.networks, hospitals, sizes)
            self._add_model(DEMO_MODEL)
        else:
            toy_data.build(self._options.seed, self._layout.data, self._profile.networks, hospitals)
            model_folder = self._layout.folder / "random-llama"
            random_llama.write(model_folder)
            self._add_model("folder:random-llama", "--path", model_folder)
        return draft

    def _create_consortium(self, draft: Path) -> Consortium:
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
        layout = self._layout
        task = BuiltTask.read(layout.task, **self._profile.terms)
        # So that the dashboard can show what left each hospital, and why a job failed.
        policy: dict[str, object] = {"share_error_messages": True, "share_egress_summary": True}
        if min(map(count_lines, layout.data.glob(f"*/*/{HELDOUT_FILE}"))) < MIN_RECORDS_FOR_GROUPS:
            policy["min_group_records"] = 1
        if (privacy := task.spec.privacy) is not None:
            limits = {"max_epsilon_per_task": privacy.epsilon, "max_epsilon_per_dataset": 2 * privacy.epsilon}
            policy["privacy"] = {"unit": privacy.unit, "delta": privacy.delta, **limits}
        found = find_hospitals(layout.data)
        folders = {name: found[name] for name in self._profile.networks}
        return Consortium.create(task, folders, layout, self._options.model_cache, policy=policy)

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

    def _evaluate_rounds(self, running: DeployedConsortium, task: int) -> dict[int, "Future[Evaluation]"]:
        """Wait for all rounds, and queue the evaluation of each as it closes."""
        evaluations = {}
        for played, closed in enumerate(running.follow_rounds(task), 1):
            is_last = played == running.consortium.task.terms.rounds
            samples = NUM_SAMPLES if is_last and self._options.custom_data is not None else 0
            evaluations[closed.round] = self._evaluator.evaluate_round(
                self.hub.client, closed, is_first=played == 1, samples=samples
            )
        return evaluations

    def _train_baselines(self, consortium: Consortium) -> Mapping[str, Evaluation]:
        # Imported here because nothing else in this process needs PyTorch.
        from deploy.consortium.baselines import Baselines

        self._console.print("Training the baselines: each network alone, and centrally")
        self._layout.baselines.mkdir()
        evaluations = {}
        with progress_bars() as update:
            baselines = Baselines(replace(consortium, threads=len(os.sched_getaffinity(0))), update)
            for name, adapter in baselines.train(consortium.networks):
                file = self._layout.baselines / f"{name.replace(' ', '-')}.safetensors"
                file.write_bytes(adapter)
                evaluations[name] = self._evaluator.evaluate(file.stem, file)
        return {name: future.result() for name, future in evaluations.items()}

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
        running: DeployedConsortium,
        rounds: list[RoundResponse],
        test_set: TestSetReport,
        money: MoneyReport | None,
        verification_error: str | None,
        audit: AuditReport | None,
        seconds_total: float,
    ) -> RunReport:
        nodes = running.nodes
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
            relaxed_rules=tuple(running.consortium.list_relaxed_rules()),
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
