"""One run of the demo, from an empty folder to the report. ``DemoRun.run`` lists the steps."""

import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from itertools import product, starmap
from pathlib import Path

from rich.console import Console
from safetensors import SafetensorError

from collegium.task_folder import BuiltTask
from contracts.task.base_model import FolderSource
from deploy.consortium.consortium import Consortium
from deploy.consortium.deployed.consortium import DeployedConsortium, InnerMode
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.progress import show_step
from deploy.consortium.deployed.services import HubAddresses
from deploy.consortium.deployed.supervisor import ConsortiumError
from deploy.consortium.deployed.treasury import COLLATERAL, wait_for_payout
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import find_hospitals
from deploy.consortium.poison import POISONING_BACKEND
from deploy.consortium.simulation import add_baselines, save_round
from deploy.demo import custom_data, icd10, random_llama, toy_data
from deploy.demo.custom_data import CustomData
from deploy.demo.evaluation import BackgroundEvaluator
from deploy.demo.profile import DEMO_PARAMETERS, Profile
from deploy.demo.report import AuditReport, RunReport, build_round_report, plot_learning_curve
from deploy.hub.proxy import find_nginx
from tier_local.common.devices import count_gpus
from tier_local.hospital.operations import Hospital
from tier_local.learning.data.records import HELDOUT_FILE, TEST_FILE, count_lines
from tier_local.learning.evaluation.results import FEDERATED, Evaluation
from tier_local.learning.kinds import load_kind
from tier_local.learning.models import model_cache
from tier_local.learning.models.float32_copy import write_float32_copy
from tier_local.learning.models.model_size import count_parameters
from tier_local.learning.run import Run
from tier_local.learning.tasks.check import write_lines
from tier_local.learning.tasks.task import Task
from tier_local.runners.site_pool import count_cores
from tier_local.site.idle import return_freed_memory
from tier_local.site.policy.resources import within_free_memory
from tier_local.site.simulated import ApprovalOptions

MIN_RECORDS_FOR_GROUPS = 10
"""Held-out records per hospital: twice the default ``min_group_records``, as some may be too long to use."""
NUM_SAMPLES = 5
"""Test records for which the report shows the predictions before and after training."""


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


@dataclass
class DemoRun:
    """One run of a whole consortium: set-up, federated training, verification and export.

    Attributes:
        profile: The task and the networks.
        layout: The run's paths; the folders must exist.
        options: The user's choices.
        console: Receives the progress output.
        hosts: Where each party runs; by default, all on this machine. Other hosts need ``options.proxy``.
    """

    profile: Profile
    layout: RunLayout
    options: DemoOptions
    console: Console
    hosts: Hosts = field(default_factory=Hosts)

    def __post_init__(self) -> None:
        self.hub = LocalHub(self.layout, HubAddresses.allocate(self.hosts.hub, proxy=self.options.proxy))
        self._seconds: dict[str, float] = {}

    def run(self) -> RunReport:
        """Run the demo: prepare data, start all services, train the task, then verify and export the result.

        Writes and returns the report, and plots the learning curve. A failed verification is recorded in the
        report, not raised. The daemons keep running until ``hub`` is closed.

        Raises:
            CommandError: A step failed, or the proxy was requested and nginx is not installed.
            InnerRoundError: The data or the base model is unusable.
            HubError: The hub is unreachable or rejected a request.
        """
        start_s = time.monotonic()
        running = self.start()
        self.console.print(running.consortium.describe_consent(), markup=False)
        spec, layout, cache = running.consortium.task.spec, self.layout, self.options.model_cache
        base_model = model_cache.find(spec.base_model, cache)
        run = Run.create(
            layout.folder, spec, model_cache=cache, relaxed_rules=running.consortium.list_relaxed_rules()
        )
        kind = load_kind(spec.data, base_model)
        # Started now, because the CPU is free while the task waits for the council and the chain.
        with closing(BackgroundEvaluator(spec, kind, layout.test_records)) as evaluator:
            self.console.print(self.hub.sign_in_instructions(), markup=False, soft_wrap=True)
            with self._timed("task"):
                task = running.create_task()
            with self._timed("rounds"):
                self._play_rounds(running, task, run, evaluator)
            money = None
            if self.options.money:
                with self._step("payout", "Waiting for the payout"):
                    money = wait_for_payout(self.hub, task)
            with self._step("verify", "Verifying every round and the audit log"):
                verification_error, audit = self._verify(task)
            with self._step("test_set", "Evaluating on the test set"):
                test_set = evaluator.wait()
            if spec.can_validate and run.rounds[-1].model_digest != spec.initial_adapter_digest:
                with self._timed("validation"):
                    if validation := running.validate_task(task):
                        run.add_validation(validation)
            if self.options.baselines:
                with self._timed("baselines"):
                    test_set = self._add_baselines(running.consortium, run, evaluator)
        with self._step("export", "Exporting the adapter"), within_free_memory():
            run.export(layout.result, base=None if spec.base_model.source.kind == "hub" else str(base_model))
        if self.profile.is_private and self.options.inner is InnerMode.DEPLOYED:
            self._print_privacy_spent()
        # Fetch the rounds last: the hub may see a round close before it has counted all of its gas.
        rounds = list(self.hub.client.rounds(task))
        points = dict.fromkeys(running.nodes, 0)
        for resource in rounds:
            for earned in resource.points:
                points[earned.node] += earned.points
        backends = self.options.inner_backends
        poisoned = next((name for name in backends if backends[name] == POISONING_BACKEND), None)
        relaxed = tuple(running.consortium.list_relaxed_rules())  # A policy may have been edited meanwhile.
        report = RunReport(
            profile=self.profile.name,
            seed=self.options.seed,
            poisoned_network=poisoned,
            relaxed_rules=relaxed,
            test_set=test_set.model_copy(update={"relaxed_rules": relaxed}),
            validation=run.validation,
            rounds=tuple(
                build_round_report(each, running.nodes, poisoned, layout.coordinator_journal)
                for each in rounds
            ),
            points=points,
            money=money,
            networks=running.nodes,
            verified=verification_error is None,
            verification_error=verification_error,
            audit=audit,
            adapter_folder=str(layout.result),
            seconds=self._seconds,
            seconds_total=round(time.monotonic() - start_s, 2),
        )
        report.save(layout.report)
        plot_learning_curve(test_set, layout.learning_curve)
        return report

    def start(self) -> DeployedConsortium:
        """Prepare the data, and start the whole consortium without a task.

        This is the first part of ``run``, and raises the same errors.
        """
        if self.options.proxy:
            find_nginx()  # Fail now, not after minutes of work.
        self.hub.supervisor.share_imports(trains=self.options.inner is InnerMode.DEPLOYED)
        with self._step("prepare", "Preparing the hospitals' data and the base model"):
            consortium = self._create_consortium(self._prepare_data())
            return_freed_memory()
        options = self.options
        with self._step("hub", "Starting the chain and the hub"):
            self.hub.start(collateral=COLLATERAL if options.money else None)
        with self._timed("networks"):
            return DeployedConsortium.start(
                consortium, self.hub, self.hosts, self.console, options.inner_backends, options.inner
            )

    @contextmanager
    def _timed(self, name: str) -> Iterator[None]:
        start_s = time.monotonic()
        yield
        self._seconds[name] = round(time.monotonic() - start_s, 2)

    @contextmanager
    def _step(self, name: str, description: str) -> Iterator[None]:
        with self._timed(name), show_step(self.console, description):
            yield

    def _prepare_data(self) -> Task:
        """Write the hospitals' records and the test set, and return the task for them."""
        profile, folder = self.profile, self.layout.data
        seed, cache = self.options.seed, self.options.model_cache
        if self.options.custom_data is not None:
            task, summary = custom_data.prepare(self.options.custom_data, cache, seed, folder)
            self.console.print(summary, markup=False, soft_wrap=True)
            model_folder = task.load_kind().model_folder
            if model_folder and (parameters := count_parameters(model_folder)) > DEMO_PARAMETERS:
                profile.require_memory(parameters)
            return task
        task = Task.load(profile.draft, cache)
        if profile.name == "tiny":
            toy_data.build(seed, folder, profile.networks, profile.hospitals_per_network)
            random_llama.write(model_folder := self.layout.folder / "random-llama")
            model_cache.add(FolderSource(kind="folder", name=model_folder.name), cache, model_folder)
            return task
        records = icd10.PRIVATE_TRAIN_RECORDS if profile.is_private else icd10.TRAIN_RECORDS
        icd10.build(seed, folder, profile.networks, profile.hospitals_per_network, records)
        return task.update(public_texts=str(folder / icd10.PUBLIC_TEXTS_FILE)) if profile.is_private else task

    def _create_consortium(self, draft: Task) -> Consortium:
        """Create the initial adapter, the task's spec, and the hospitals' policies that approve it."""
        layout = self.layout
        # Fetches the model and imports PyTorch, which must not count against the limit.
        model_folder = draft.load_kind().model_folder
        with within_free_memory():
            task = BuiltTask.read(draft.build(layout.task).folder, **self.profile.terms)
            if model_folder and task.spec.base_model.precision == "float32" and not count_gpus():
                try:
                    write_float32_copy(model_folder)
                except (OSError, SafetensorError) as error:
                    warning = f"warning: each hospital will hold its own copy of the base model: {error}"
                    self.console.print(warning, markup=False)
        # So that the dashboard can show what left each hospital, and why a job failed.
        policy: dict[str, object] = {"share_error_messages": True, "share_egress_summary": True}
        if min(map(count_lines, layout.data.glob(f"*/*/{HELDOUT_FILE}"))) < MIN_RECORDS_FOR_GROUPS:
            policy["min_group_records"] = 1
        _share_test_set(layout)
        found = find_hospitals(layout.data)
        folders = {name: found[name] for name in self.profile.networks}
        approval = ApprovalOptions(accepts_initial_adapter=draft.has_outside_start)
        return Consortium.create(
            task, folders, layout, self.options.model_cache, policy=policy, approval=approval
        )

    def _print_privacy_spent(self) -> None:
        files = starmap(self.layout.hospital_settings, product(self.profile.networks, self.profile.hospitals))
        budgets = [each for file in files for each in Hospital.load(file).read_privacy_budget().tasks]
        if most := max(budgets, key=lambda each: each.epsilon, default=None):
            self.console.print(
                f"The {len(budgets)} hospitals each spent at most ε = {most.epsilon:.2f} "
                f"of {most.max_epsilon:g} per {most.unit}. Their servers saw only sums."
            )

    def _play_rounds(
        self, running: DeployedConsortium, task: int, run: Run, evaluator: BackgroundEvaluator
    ) -> None:
        for result in running.follow_rounds(task):
            save_round(run, result)
            is_last = len(run.rounds) == running.consortium.task.terms.rounds
            evaluator.add_round(self.hub.client, task, result, NUM_SAMPLES if is_last else 0)

    def _add_baselines(self, consortium: Consortium, run: Run, evaluator: BackgroundEvaluator) -> Evaluation:
        self.console.print("Training the baselines: each network alone, and centrally")
        add_baselines(run, replace(consortium, threads=count_cores()), consortium.networks)
        evaluator.add({name: run.load_adapter(name) for name in run.adapters if name != FEDERATED})
        return evaluator.wait()

    def _verify(self, task: int) -> tuple[str | None, AuditReport | None]:
        """Check the rounds and the audit log against the chain; return an error or the audit summary."""
        try:
            self.hub.run_command(*self.hub.verify_arguments(task))
            audit = AuditReport.model_validate(self.hub.run_command("audit", "verify", "--from-database"))
        except ConsortiumError as error:
            return str(error), None
        return None, audit


def _share_test_set(layout: RunLayout) -> None:
    """Make the test set the hospitals' test parts, so that both ways to evaluate use the same records."""
    lines, files = (
        layout.test_records.read_bytes().splitlines(True),
        sorted(layout.data.glob(f"*/*/{HELDOUT_FILE}")),
    )
    for at, file in enumerate(files):
        write_lines(file.parent, {TEST_FILE: lines[at :: len(files)]})
