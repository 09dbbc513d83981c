"""One run of the demo: a deployed simulation, whose models are then evaluated and exported."""

import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from collegium.client.api import Client
from contracts.task.base_model import FolderSource
from deploy.consortium.deployed.consortium import LocalDeployment
from deploy.consortium.deployed.treasury import wait_for_payout
from deploy.consortium.layout import RunLayout
from deploy.consortium.simulation import simulate
from deploy.demo import icd10, random_llama, toy_data
from deploy.demo.custom_data import CustomData
from deploy.demo.profile import Profile
from deploy.demo.report import ROUND_PREFIX, DemoReport, plot_learning_curve
from tier_local.learning.data.records import HELDOUT_FILE, TEST_FILE
from tier_local.learning.data.tables import DataSource
from tier_local.learning.evaluation.results import BASE, FEDERATED, LOSS, Evaluation
from tier_local.learning.models import model_cache
from tier_local.learning.run import Run
from tier_local.learning.tasks.check import write_lines
from tier_local.learning.tasks.task import Task
from tier_local.site.policy.resources import within_free_memory

TASK = 1
"""The demo's task is the first on its chain."""
POLICY = {"share_error_messages": True, "share_egress_summary": True}
"""So that the dashboard can show what left each hospital, and why a job failed."""
_SKEW = 0.7
_NUM_SAMPLES = 5


@dataclass(frozen=True)
class DemoOptions:
    """The user's choices of data and models; see ``collegium demo --help``."""

    model_cache: Path
    seed: int = 1
    baselines: bool = False
    custom_data: CustomData | None = None


def run_demo(profile: Profile, options: DemoOptions, deployment: LocalDeployment) -> DemoReport:
    """Train and verify a task, and write its adapter, its learning curve and the returned report.

    Raises:
        CommandError: A step failed, such as the verification.
        InnerRoundError: The data or the base model is unusable.
        HubError: The hub is unreachable or rejected a request.
    """
    start_s, layout, hub = time.monotonic(), deployment.layout, deployment.hub
    deployment.console.print("Preparing the hospitals' data and the base model")
    if options.custom_data is None and not profile.is_private:
        deployment.console.print("The demo's data is public, so it adds no privacy noise; --private does")
    run, test_files = _simulate(profile, options, deployment)
    audit = hub.run_command("audit", "verify", "--from-database")
    deployment.console.print("Evaluating each round's model on the test set, and exporting the adapter")
    test_set = evaluate_rounds(run, test_files, hub.client)
    plot_learning_curve(test_set, layout.learning_curve)
    base_model = run.spec.base_model
    folder = None if base_model.source.kind == "hub" else model_cache.find(base_model, run.model_cache)
    with within_free_memory():
        run.export(layout.result, base=str(folder) if folder else None)
    report = DemoReport(
        profile=profile.name,
        seed=options.seed,
        test_set=test_set,
        validation=run.validation,
        # Fetched last: the hub may see a round close before it has counted all of its gas.
        rounds=tuple(hub.client.rounds(TASK)),
        networks={each.node: each.name or each.node for each in hub.client.nodes()},
        money=wait_for_payout(hub, TASK) if deployment.money else None,
        audit=audit,
        seconds_total=round(time.monotonic() - start_s, 2),
    )
    report.save(layout.report)
    return report


def _simulate(profile: Profile, options: DemoOptions, deployment: LocalDeployment) -> tuple[Run, list[Path]]:
    """Return the trained run, and the files of its test set."""
    layout = deployment.layout
    train = partial(simulate, terms=profile.terms, baselines=options.baselines, deployed=deployment)
    if options.custom_data is None:
        task = write_bundled_data(profile, options, layout)
        return train(task, layout.data, policy=POLICY), [layout.test_records]
    task, rows, policy = options.custom_data.draft(profile, options.model_cache)
    run = train(
        task,
        [rows],
        networks=len(profile.networks),
        hospitals=profile.hospitals_per_network,
        skew=_SKEW,
        seed=options.seed,
        policy=POLICY | policy,
    )
    return run, [file for file in sorted(layout.data.glob(f"*/*/{TEST_FILE}")) if file.stat().st_size]


def write_bundled_data(profile: Profile, options: DemoOptions, layout: RunLayout) -> Task:
    """Write a profile's hospitals' records and its test set to `layout.data`, and return its task."""
    task, folder = Task.load(profile.draft, options.model_cache), layout.data
    if profile.name == "tiny":
        toy_data.build(options.seed, folder, profile.networks, profile.hospitals_per_network)
        random_llama.write(model := layout.folder / "random-llama")
        model_cache.add(FolderSource(kind="folder", name=model.name), options.model_cache, model)
    else:
        records = icd10.PRIVATE_TRAIN_RECORDS if profile.is_private else icd10.TRAIN_RECORDS
        icd10.build(options.seed, folder, profile.networks, profile.hospitals_per_network, records)
        if profile.is_private:
            task = task.update(public_texts=str(folder / icd10.PUBLIC_TEXTS_FILE))
    # The hospitals validate the final model on the same records.
    lines = layout.test_records.read_bytes().splitlines(keepends=True)
    hospitals = [file.parent for file in sorted(folder.glob(f"*/*/{HELDOUT_FILE}"))]
    for at, hospital in enumerate(hospitals):
        write_lines(hospital, {TEST_FILE: lines[at :: len(hospitals)]})
    return task


def evaluate_rounds(run: Run, data: DataSource, hub: Client) -> Evaluation:
    """Return the accuracy and loss of the base model, of each round's model and of any baselines, in order.

    The last round's model is `federated`. The earlier ones are downloaded from the hub.
    """
    with TemporaryDirectory() as folder:
        earlier = {}
        for each in run.rounds[:-1]:
            hub.download(each.model_digest, file := Path(folder, f"{each.round}.safetensors"))
            earlier[f"{ROUND_PREFIX}{each.round}"] = file
        samples = _NUM_SAMPLES if run.spec.data.tags.generates_text else 0
        found = run.evaluate(data, compare=earlier, num_generated=0, num_samples=samples)
    models = {name: found.models[name] for name in (BASE, *earlier, FEDERATED)} | found.models
    metrics = (name for name in ("accuracy", LOSS) if name in found.metrics)
    return found.model_copy(update={"models": models}).select(*metrics)
