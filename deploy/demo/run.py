"""One run of the demo: a deployed simulation on bundled data or the user's, and the export of its model."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from collegium.common.cli.output import print_status
from contracts.task.base_model import FolderSource
from deploy.consortium.deployed.consortium import LocalDeployment
from deploy.consortium.layout import RunLayout
from deploy.consortium.simulation import simulate
from deploy.demo import icd10, random_llama, toy_data
from deploy.demo.profile import DEMO, DEMO_PARAMETERS, Profile
from tier_local.learning.data.mapping import KEEPS_ANY_SHARE
from tier_local.learning.data.records import HELDOUT_FILE
from tier_local.learning.models import model_cache
from tier_local.learning.models.auto_class import load_config
from tier_local.learning.models.model_size import count_parameters, recommend_learning_rate
from tier_local.learning.run import Run
from tier_local.learning.tasks.drafting import add_probes, draft
from tier_local.learning.tasks.task import Task
from tier_local.site.policy.resources import within_free_memory

POLICY = {"share_error_messages": True, "share_egress_summary": True}
"""So that the dashboard can show what left each hospital, and why a job failed."""
DEMO_MODEL = str(Task.load(DEMO.draft).spec.base_model.source)

# With these, a user's file takes about as long as the bundled data.
_BLOCKS, _STEPS, _TOKENS = 8, 10, 150_000
_MIN_RECORDS, _MAX_RECORDS = 400, 3000
_SKEW = 0.7


@dataclass(frozen=True)
class DemoOptions:
    """The user's choices of data and models; see ``collegium demo --help``."""

    model_cache: Path
    seed: int = 1
    baselines: bool = False
    data: Path | None = None
    columns: Mapping[str, str] = field(default_factory=dict)
    model: str = DEMO_MODEL
    one_row_per_person: bool = False


def run_demo(profile: Profile, options: DemoOptions, deployment: LocalDeployment) -> Run:
    """Simulate a task in a deployment, and export its adapter.

    Raises:
        CommandError: A step failed, such as the verification.
        InnerRoundError: The data or the base model is unusable.
        HubError: The hub is unreachable or rejected a request.
    """
    layout = deployment.layout
    deployment.console.print("Preparing the hospitals' data and the base model")
    arguments: dict[str, Any] = {"policy": POLICY}
    if options.data is None:
        if not profile.is_private:
            deployment.console.print("The demo's data is public, so it adds no privacy noise; --private does")
        task = prepare_example(profile, options, layout)
    else:
        task, limit = draft_trial(options.data, profile, options)
        print_status(f"Using at most {limit:,} records of {options.data.name}, and {_STEPS} steps per round.")
        arguments = {
            "networks": len(profile.networks),
            "hospitals": profile.hospitals_per_network,
            "skew": _SKEW,
            "limit": limit,
            "mapping": KEEPS_ANY_SHARE,
            "seed": options.seed,
            "policy": POLICY | {"min_group_records": 1},
        }
    run = simulate(
        task,
        options.data or layout.data,
        terms=profile.terms,
        baselines=options.baselines,
        learning_curve=True,
        deployed=deployment,
        **arguments,
    )
    base_model = run.spec.base_model
    folder = None if base_model.source.kind == "hub" else model_cache.find(base_model, run.model_cache)
    with within_free_memory():
        run.export(layout.result, base=str(folder) if folder else None)
    return run


def draft_trial(data: Path, profile: Profile, options: DemoOptions) -> tuple[Task, int]:
    """Draft a short task for the user's file, and return it with the number of records that a laptop can use.

    Raises:
        InvalidInputError: The file or the model cannot be used.
        CommandError: The model does not fit into memory.
    """
    task = draft(
        data,
        options.model,
        columns=options.columns,
        one_row_per_person=options.one_row_per_person,
        private=False,
        options={"too_long": "cut"},
        model_cache=options.model_cache,
    ).expand()
    folder = task.load_kind().model_folder
    assert folder is not None
    profile.require_memory(parameters := count_parameters(folder))
    blocks = range(load_config(folder).get_text_config().num_hidden_layers)
    trial = task.update(
        name="trial",
        rounds=None,
        data={"min_stratum_records": 1},
        adapter={"layers_to_transform": list(blocks[-_BLOCKS:])},
        # A draft's lower rate for free text would learn nothing in so few steps.
        training={"steps": _STEPS, "epochs": 1.0, "learning_rate": recommend_learning_rate(folder)}
        # All hospitals are on this machine, so short updates expose nothing.
        | {"inner_rounds": 1, "min_inner_steps": 1, "schedule": None},
    )
    lengths = task.settings["data"]
    records = (
        _TOKENS * DEMO_PARAMETERS // (parameters * lengths.get("expected_tokens", lengths["max_tokens"]))
    )
    return trial, min(_MAX_RECORDS, max(_MIN_RECORDS, records))


def prepare_example(profile: Profile, options: DemoOptions, layout: RunLayout) -> Task:
    """Generate a profile's data set in `layout.data`, and return its task, whose settings are pinned."""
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
    # The data is public, and a private task has no other use for its held-out records.
    heldout = sorted(folder.rglob(HELDOUT_FILE))
    return add_probes(task, heldout, print_status) if profile.is_private else task
