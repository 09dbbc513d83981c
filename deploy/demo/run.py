"""One run of the demo: a deployed simulation on bundled data or the user's, and the export of its model."""

import json
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from collegium.common.cli.output import print_status
from contracts.task.base_model import FolderSource
from deploy.consortium.deployed.consortium import LocalDeployment
from deploy.consortium.layout import RunLayout
from deploy.consortium.simulation import simulate
from deploy.demo import icd10, random_llama, toy_data
from deploy.demo.custom_data import CustomData
from deploy.demo.profile import Profile
from tier_local.learning.data.records import HELDOUT_FILE, TEST_FILE
from tier_local.learning.models import model_cache
from tier_local.learning.run import Run
from tier_local.learning.tasks.check import write_lines
from tier_local.learning.tasks.drafting import add_probes
from tier_local.learning.tasks.task import Task
from tier_local.site.policy.resources import within_free_memory

POLICY = {"share_error_messages": True, "share_egress_summary": True}
"""So that the dashboard can show what left each hospital, and why a job failed."""
_SKEW = 0.7


@dataclass(frozen=True)
class DemoOptions:
    """The user's choices of data and models; see ``collegium demo --help``."""

    model_cache: Path
    seed: int = 1
    baselines: bool = False
    custom_data: CustomData | None = None


def run_demo(profile: Profile, options: DemoOptions, deployment: LocalDeployment) -> Run:
    """Simulate a task in a deployment, and export its adapter.

    Raises:
        CommandError: A step failed, such as the verification.
        InnerRoundError: The data or the base model is unusable.
        HubError: The hub is unreachable or rejected a request.
    """
    layout = deployment.layout
    deployment.console.print("Preparing the hospitals' data and the base model")
    train = partial(
        simulate, terms=profile.terms, baselines=options.baselines, learning_curve=True, deployed=deployment
    )
    if options.custom_data is None:
        if not profile.is_private:
            deployment.console.print("The demo's data is public, so it adds no privacy noise; --private does")
        run = train(write_bundled_data(profile, options, layout), layout.data, policy=POLICY)
    else:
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
    base_model = run.spec.base_model
    folder = None if base_model.source.kind == "hub" else model_cache.find(base_model, run.model_cache)
    with within_free_memory():
        run.export(layout.result, base=str(folder) if folder else None)
    return run


def write_bundled_data(profile: Profile, options: DemoOptions, layout: RunLayout) -> Task:
    """Write the records of a profile's hospitals to `layout.data`, and return its task."""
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
    # Both data sets have one balanced test set, of which each hospital gets a share.
    lines = (folder / TEST_FILE).read_bytes().splitlines(keepends=True)
    hospitals = [file.parent for file in sorted(folder.glob(f"*/*/{HELDOUT_FILE}"))]
    for at, hospital in enumerate(hospitals):
        write_lines(hospital, {TEST_FILE: lines[at :: len(hospitals)]})
    if not profile.is_private:
        return task
    # The data is public, and a private task has no other use for its held-out records.
    heldout = (line for each in hospitals for line in (each / HELDOUT_FILE).read_bytes().splitlines())
    return add_probes(task, list(map(json.loads, heldout)), print_status)
