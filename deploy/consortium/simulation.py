"""`collegium.simulate`: from a task and a data set to a trained model and its baselines."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from collegium.common.cli.output import print_status, progress_bars
from collegium.task_folder import BuiltTask
from contracts.api.alerts import QualityAlert
from contracts.errors import ProtocolError
from contracts.task import TaskSpec
from contracts.task.parent import Parent
from contracts.task.probes import NO_SCORES_NOTICE
from contracts.task.training import BUILTIN_TRAINER
from contracts.validation.statistics import count_round_completions
from deploy.consortium.consortium import MIN_NETWORKS, Consortium
from deploy.consortium.in_process import InProcessConsortium, draw_networks
from deploy.consortium.layout import RunLayout, write_json
from deploy.consortium.partition import DataFolders, Partitioner
from deploy.consortium.placement import add_external, place_records
from deploy.consortium.poison import POISONING_BACKEND
from deploy.consortium.run_folder import SimulationInputs, claim_folder, require_new_or_unfinished
from deploy.consortium.saved_state import SavedState
from deploy.consortium.scratch import open_scratch_folder
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_spec
from tier_local.common.parallel import count_cores
from tier_local.common.report import SPEC_FILE
from tier_local.learning.data.mapping import TomlSource
from tier_local.learning.data.records import TEST_FILE, TRAINING_FILE, read_json_lines
from tier_local.learning.data.tables import DataSource
from tier_local.learning.evaluation.results import BASE, FEDERATED, LOSS, ROUND_PREFIX
from tier_local.learning.run import HOSPITALS_FOLDER, Run
from tier_local.learning.run_file import NO_NOISE_WARNING, RUN_FILE, UNFINISHED_WARNING, RunFile
from tier_local.learning.tasks.task import Task
from tier_local.runners.in_process import build_site_file
from tier_local.runners.site_pool import plan_workers, preload_workers
from tier_local.site.checkpoints import delete_checkpoints
from tier_local.site.policy.budgets import find_exceeded_daily_limit
from tier_local.site.policy.resources import VISIBLE_GPUS
from tier_local.site.policy.schema import read_policy
from tier_local.site.simulated import ApprovalOptions

if TYPE_CHECKING:
    from deploy.consortium.deployed.consortium import DeployedConsortium, LocalDeployment

_MAX_THREADS = 256
_BYTES_PER_TOKEN = 3


def simulate(
    task: Task,
    data: DataSource,
    *,
    site_column: str | None = None,
    network_column: str | None = None,
    mapping: TomlSource | None = None,
    networks: int | None = None,
    hospitals: int | None = None,
    skew: float = 0.0,
    alpha: float | None = None,
    limit: int | None = None,
    rounds: int | None = None,
    seed: int | None = None,
    external: DataSource | None = None,
    validate: bool = True,
    baselines: bool | Collection[str] = False,
    learning_curve: bool = False,
    personalize: bool = False,
    terms: Mapping[str, object] | None = None,
    policy: Mapping[str, object] | None = None,
    hospital_policies: Mapping[str, Mapping[str, object]] | None = None,
    malicious: Collection[str] = (),
    pause: bool = True,
    noise: bool = True,
    deployed: "bool | LocalDeployment" = False,
    out: str | Path | None = None,
    threads: int | None = None,
) -> Run:
    """Train a task in a consortium on this machine, under real hospital policies and the default terms.

    Any rule that the run relaxes is stored with it, and shown with its results. If it is interrupted, the
    same call resumes it after its last finished round; only `threads` may differ.

    Example:
        ```python
        run = collegium.simulate(task, "notes.csv", site_column="hospital", baselines=True)
        print(run.evaluate("test.csv"))
        ```

    Args:
        task: The task, from `collegium.draft` or `Task.load`.
        data: Files, a DataFrame, a Dataset or a list of rows; or a tree of `NETWORK/HOSPITAL` folders that
            each have `train.jsonl` and `heldout.jsonl`.
        site_column: Names each row's hospital. Without `network_column`, each hospital is its own network.
            Default: the task's `site` column, unless you ask for a random partition.
        network_column: Names each row's network.
        mapping: A mapping file, or its tables, for other names, units or spellings. Also for `external`.
        networks: The number of networks of a random partition by patient. Default: 3.
        hospitals: The number of hospitals among which each network's patients are divided at random.
            Default: 1, or 3 with secure aggregation.
        skew: The fraction of the patients that goes to the networks by label instead of at random.
        alpha: Instead of `skew`, divide each label in shares drawn from a Dirichlet distribution. At 0.1 most
            of a label goes to one network; at 10 the shares are similar.
        limit: For a quick trial, use only a random sample of the patients, with at most this many records.
        rounds: Replaces the task's number of rounds.
        seed: Replaces the task's seed, which also seeds the partition.
        external: The records of further hospitals that only validate. The same columns name them and their
            networks; without any, they are one hospital.
        validate: Evaluate the final model on every hospital's test patients. `Run.validation` has the result.
        baselines: Also train centrally, and each network alone; or only the networks with these names.
        learning_curve: Evaluate each round's model and any baselines on the hospitals' pooled test records.
            `Run.learning_curve` has the result, and `learning-curve.png` its plot.
        personalize: Let each hospital fine-tune the final model, and compare it with training alone on its
            own test patients. `Run.hospitals` has the results.
        terms: Changes to the task's terms, such as `{"proposers": 2, "tolerance": 0.5}`.
        policy: Changes to every hospital's policy, such as `{"min_group_records": 1}`.
        hospital_policies: Further changes for single hospitals, by `NETWORK/HOSPITAL`.
        malicious: The networks that reverse and boost their updates, and vote against all others.
        pause: Stop a private task where a hub would pause it: if the networks refuse each other's work, or
            the model is harmed or stays at the trivial answer. `Run.alert` has the cause. False goes on.
        noise: False trains a private task without its noise, and changes nothing else, to show what the
            noise costs. The model then has no privacy. Votes and the validation keep their noise.
        deployed: Start NVFlare, Flower, the hub and a chain, verify the rounds, and write `report.json`.
            Needs Node's npm, and cannot resume. A `LocalDeployment` keeps running afterwards. Its
            folder replaces `out`, and keeps the records.
        out: A new folder for the run, or that of the unfinished run. Default: the first of `run`, `run-2`, …
            that is either.
        threads: CPU threads for each hospital. They change the result by rounding, whereas the number of
            hospitals that work at once does not. Default: 1, and all cores for `baselines` and `personalize`.

    Raises:
        InvalidInputError: The data, the task and the other arguments do not fit together, or not the
            unfinished run in `out`, or the rounds could exceed a daily limit of a hospital's policy.
        InnerRoundError: A hospital refused or failed.
    """
    task = _apply_overrides(task, rounds, seed, terms)
    partitioner = Partitioner(networks, hospitals, skew, alpha, task.spec.training.seed, limit)
    if validate and not (validate := task.spec.can_validate):
        print_status("the model will not be validated, because privacy.max_validations is 0")
    if external is not None and not validate:
        raise InvalidInputError(
            "external hospitals only validate, but `validate` or the task's budget forbids that"
        )
    if threads is not None and not 1 <= threads <= _MAX_THREADS:
        raise InvalidInputError(f"threads must be from 1 to {_MAX_THREADS}, not {threads}")
    if not noise and deployed:
        raise InvalidInputError("deployed hospitals always add their noise: omit --no-noise or --deployed")
    if not (noise or task.spec.has_noisy_updates):
        raise InvalidInputError("the task is not private, so it has no noise to remove: omit --no-noise")
    if deployed:
        task = _describe_for_hub(task)
    if isinstance(deployed, bool):
        require_new_or_unfinished(out, can_resume=not deployed)
    with ExitStack() as stack:
        scratch, preloading = stack.enter_context(open_scratch_folder()), stack.enter_context(ExitStack())
        if not deployed:
            preloading.enter_context(preload_workers(threads or 1))
        records = scratch / "data" if isinstance(deployed, bool) else deployed.layout.data
        folders = place_records(task, data, partitioner, site_column, network_column, mapping, records)
        validating: list[Path] = []
        if external is not None:
            folders, validating = add_external(
                task, external, site_column, network_column, mapping, folders, records
            )
        if not isinstance(deployed, bool):
            layout = deployed.layout
        elif deployed:
            layout = RunLayout(stack.enter_context(claim_folder(out, None)))
            stack.callback(_delete_checkpoints, layout)
        else:
            options = asdict(partitioner) | {
                "validate": validate,
                "baselines": baselines if isinstance(baselines, bool) else sorted(baselines),
                "learning_curve": learning_curve,
                "personalize": personalize,
                "policy": dict(policy or {}),
                "hospital_policies": {name: dict(each) for name, each in (hospital_policies or {}).items()},
                "malicious": sorted(malicious),
                "pause": pause,
                "noise": noise,
            }
            inputs = SimulationInputs.describe(task, folders, validating, options)
            layout = RunLayout(stack.enter_context(claim_folder(out, inputs)), scratch)
        saved, cache = SavedState(layout, keeps_models=learning_curve), task.model_cache.resolve()
        if run := None if deployed else _open_unfinished(layout, cache):
            saved.restore(run)
        built = _read_built_task(layout, run) if run else task.build(layout.task)
        consortium = _create_consortium(
            task, built, folders, validating, layout, threads or 1, policy, hospital_policies
        )
        training = consortium.training_folders
        alone = list(training if baselines is True else baselines or ())
        if unknown := {*alone, *malicious} - training.keys():
            raise InvalidInputError(f"{min(unknown)!r} is not one of the networks: {', '.join(training)}")
        _require_daily_limits(consortium)
        if personalize:
            consortium.require_test_records()
        if learning_curve and not consortium.list_test_files():
            raise InvalidInputError(f"a learning curve needs test records, but no hospital has a {TEST_FILE}")
        run = run or Run.create(
            layout.folder,
            built.spec,
            model_cache=cache,
            columns=task.columns,
            relaxed_rules=consortium.list_relaxed_rules(),
            unfinished_rounds=built.terms.rounds,
            omits_noise=not noise,
        )
        saved.publish(run)
        stack.callback(saved.publish_site_logs)
        _announce(task, consortium, run, validate=validate)
        with (
            preloading,
            _start(task, consortium, malicious, scratch, deployed=deployed, noise=noise) as running,
        ):
            model = _play(running, run, saved, built.terms.rounds, pause=pause)
            if validate and model.digest != built.spec.initial_adapter_digest and not saved.is_validated:
                saved.add_validation(run, running.validate(model))
            report = None if isinstance(running, InProcessConsortium) else running.report()
        # These train one model at a time.
        consortium = replace(consortium, threads=threads or min(_MAX_THREADS, count_cores()))
        if baselines:
            _add_baselines(run, consortium, alone)
        if learning_curve:
            _add_learning_curve(run, consortium, saved)
        if personalize:
            add_hospital_runs(run, consortium, model, task.columns)
        saved.finish(run)
    if report is not None:
        report = report.model_copy(update={"test_set": run.learning_curve, "validation": run.validation})
        write_json(layout.report, report.model_dump(mode="json"))
    return run


def _open_unfinished(layout: RunLayout, cache: Path) -> Run | None:
    """Return the run that has begun in a folder, if any. It may have no model yet."""
    if not ((folder := layout.folder) / RUN_FILE).exists():
        return None
    run = Run(folder, read_spec(folder / SPEC_FILE), cache, RunFile.read(folder))
    print_status(f"resuming {folder} after {len(run.rounds)} round(s)")
    return run


def _read_built_task(layout: RunLayout, run: Run) -> BuiltTask:
    """Return the task with which a run began. Building it again could round its initial adapter otherwise."""
    try:
        built = BuiltTask.read(layout.task)
    except (OSError, ProtocolError) as error:
        raise InvalidInputError(f"cannot resume {run.folder}: {error}; choose a new folder") from error
    if built.spec.digest != run.spec.digest:
        raise InvalidInputError(f"cannot resume {run.folder}: its task was edited; choose a new folder")
    return built


def _create_consortium(
    task: Task,
    built: BuiltTask,
    folders: DataFolders,
    external: Sequence[Path],
    layout: RunLayout,
    threads: int,
    policy: Mapping[str, object] | None,
    hospital_policies: Mapping[str, Mapping[str, object]] | None,
) -> Consortium:
    """Return a consortium that can play the task. Hospitals that are too small for that only validate."""
    names = [f"{network}/{site}" for network, sites in folders.items() for site in sites]
    if unknown := set(hospital_policies or ()).difference(names):
        raise InvalidInputError(f"{min(unknown)!r} is not one of the hospitals: {', '.join(names)}")
    create = partial(
        Consortium.create,
        built,
        folders,
        layout,
        task.model_cache.resolve(),
        threads=threads,
        policy=policy,
        hospital_policies=hospital_policies,
        approval=ApprovalOptions(accepts_initial_adapter=task.has_outside_start),
    )
    consortium = create(external=external)
    if small := consortium.find_small_hospitals():
        consortium = create(external=[*external, *small])
        print_status("\n".join(f"warning: {each}" for each in small.values()))
        if len(consortium.training_folders) < MIN_NETWORKS:
            raise InvalidInputError(
                f"fewer than {MIN_NETWORKS} networks are large enough to train and vote; use more data "
                "or fewer hospitals, or relax the policy with min_group_records=1"
            )
    consortium.require_playable()
    return consortium


def _announce(task: Task, consortium: Consortium, run: Run, *, validate: bool) -> None:
    """Say what the hospitals have agreed to, and what limits the votes and the validation."""
    print_status(f"warning: {NO_NOISE_WARNING}" if run.omits_noise else consortium.describe_consent())
    if not run.spec.has_scores:
        print_status(f"warning: {NO_SCORES_NOTICE}")
    elif shared := consortium.count_shared_probes():
        print_status(
            f"warning: hospitals train on {shared} of the probe records, so their metric is optimistic"
        )
    if validate:
        print_status(consortium.describe_precision(is_continued="start_from" in task.settings))


def _play(
    running: "InProcessConsortium | DeployedConsortium",
    run: Run,
    saved: SavedState,
    rounds: int,
    *,
    pause: bool,
) -> Parent:
    """Play and record the remaining rounds, and return the final model."""
    if isinstance(running, InProcessConsortium):
        results = running.play(pause=pause, earlier=saved.list_results())
    else:
        results = running.play(pause=pause)
    for result in results:
        saved.add_round(run, result)
        print_status(str(run.rounds[-1]))
        if result.alert:
            print_status(f"warning: {_describe_alert(result.alert, pause=pause)}")
    if len(run.rounds) < rounds and not (run.alert and pause):
        print_status("stopped early: the validation loss no longer improved enough")
    assert saved.model is not None
    return saved.model


def _describe_alert(alert: QualityAlert, *, pause: bool) -> str:
    if not alert.rounds_left:
        return alert.describe()
    if not pause:
        return f"a hub would pause the task: {alert}"
    return f"{alert.describe()} To play all rounds anyway, pass --no-pause (in Python, pause=False)."


def _delete_checkpoints(layout: RunLayout) -> None:
    """Delete deployed hospitals' own updates, because people pass runs around."""
    for state_folder in layout.networks.glob("*/*/state"):
        delete_checkpoints(state_folder)


def _apply_overrides(
    task: Task, rounds: int | None, seed: int | None, terms: Mapping[str, object] | None
) -> Task:
    if seed is not None:
        task = task.update(training={"seed": seed})
    # One update, which rejects rounds that are given both ways.
    given: dict[str, object] = {"rounds": rounds, "terms": dict(terms or {})}
    changes = {key: value for key, value in given.items() if value not in (None, {})}
    return task.update(**changes) if changes else task


def _require_daily_limits(consortium: Consortium) -> None:
    """Raise `InvalidInputError` unless every hospital's policy permits all of its work within one day."""
    spec, terms, networks = consortium.task.spec, consortium.task.terms, consortium.training_folders
    # A chain's draws cannot be foreseen, but choose each network about as often as these.
    draws = [draw_networks(spec, terms, number, networks) for number in range(1, terms.rounds + 1)]
    for network, folders in networks.items():
        policies = consortium.read_policies(network)
        for site in folders:
            if daily := find_exceeded_daily_limit(
                policies[site],
                spec,
                trainings=sum(network in proposers for proposers, _ in draws),
                votes=sum(network in voters for _, voters in draws),
                records=consortium.count_training_records(network, site),
            ):
                raise InvalidInputError(
                    f"{daily.setting} is {daily.limit:,} at {network}/{site}, but {terms.rounds} round(s) "
                    f"may need {daily.needed:,}, so a real consortium would take up to {daily.days} days. "
                    "Simulate fewer rounds, or lift the limit, as with --policy max_replies_per_day=null"
                )


def _describe_for_hub(task: Task) -> Task:
    """Give a task the name and the purpose that a hub requires, unless it has them."""
    name = {} if task.spec.has_name else {"name": "simulation"}
    purpose = {} if task.spec.has_purpose else {"purpose": "Tries the task out on simulated hospitals."}
    return task.update(**name, **purpose) if name or purpose else task


@contextmanager
def _start(
    task: Task,
    consortium: Consortium,
    malicious: Collection[str],
    scratch: Path,
    *,
    deployed: "bool | LocalDeployment",
    noise: bool,
) -> Iterator["InProcessConsortium | DeployedConsortium"]:
    backends = dict.fromkeys(malicious, POISONING_BACKEND)
    if not isinstance(deployed, bool):
        yield deployed.start(consortium, backends)
    elif deployed:
        # Imported here because it needs the libraries of the hub and the nodes.
        from deploy.consortium.deployed.consortium import deploy_consortium

        with deploy_consortium(consortium, backends) as running:
            yield running
    else:
        workers = _choose_workers(task, consortium)
        with (
            progress_bars() as update,
            closing(
                InProcessConsortium(consortium, backends, update, workers, scratch, adds_noise=noise)
            ) as local,
        ):
            yield local


def _choose_workers(task: Task, consortium: Consortium) -> list[dict[str, str]]:
    """Return the workers for a consortium's hospitals, and say how to use any cores that they leave idle."""
    cost, threads = task.load_kind().estimate_cost(_expect_longest_record(consortium)), consortium.threads
    model_bytes = cost.get("weight_bytes", 0) + cost.get("step_cpu_memory_bytes", 0)
    sites = sum(map(len, consortium.training_folders.values()))
    workers = plan_workers(sites, threads, int(model_bytes), _estimate_gpu_bytes(consortium, cost))
    status = f"{len(workers)} hospital(s) at a time, with {threads} CPU thread(s) each"
    if VISIBLE_GPUS not in workers[0] and (max_threads := count_cores() // len(workers)) > threads:
        status += f"; --threads {max_threads} would use all cores"
    print_status(status)
    return workers


def _expect_longest_record(consortium: Consortium) -> TaskSpec:
    """Return the spec for estimates of memory: the records may be far longer than the draft's sample."""
    spec = consortium.task.spec
    if spec.data.max_tokens is None or spec.data.image:
        return spec
    folders = (folder for each in consortium.training_folders.values() for folder in each.values())
    longest_bytes = max(len(line) for each in folders for line in read_json_lines(each / TRAINING_FILE))
    tokens = max(spec.data.planned_tokens, longest_bytes // _BYTES_PER_TOKEN)
    return spec.model_copy(update={"data": spec.data.model_copy(update={"expected_tokens": tokens})})


def _estimate_gpu_bytes(consortium: Consortium, cost: Mapping[str, float]) -> int | None:
    """Return the GPU memory that one hospital needs; None if that is unknown, or one works on the CPU."""
    # A plugin's trainer loads the model in its own way.
    if "step_memory_bytes" not in cost or consortium.task.spec.training.trainer != BUILTIN_TRAINER:
        return None
    files = (site.policy_file for network in consortium.networks.values() for site in network.sites)
    if any(read_policy(file).resources.gpu_memory_fraction is None for file in files if file):
        return None
    return int(cost["weight_bytes"] + cost["step_memory_bytes"])


def _add_baselines(run: Run, consortium: Consortium, alone: Collection[str]) -> None:
    """Train each of these networks alone, and then centrally, and store the adapters in a run."""
    # Imported here so that bad input is rejected before PyTorch is loaded.
    from deploy.consortium.baselines import Baselines

    with progress_bars() as update:
        for name, adapter in Baselines(consortium, update).train(alone, done=run.adapters):
            run.add_adapter(name, adapter)
            print_status(f"trained the baseline: {name}")


def _add_learning_curve(run: Run, consortium: Consortium, saved: SavedState) -> None:
    """Evaluate the base model, the rounds' models and any baselines, and plot the result."""
    earlier = {f"{ROUND_PREFIX}{each.round}": saved.get_model_file(each.round) for each in run.rounds[:-1]}
    print_status("evaluating each round's model on the hospitals' test records")
    # The loss of a model that finds no fact falls too.
    generated = count_round_completions(run.spec.data)
    found = run.evaluate(consortium.list_test_files(), compare=earlier, num_generated=generated)
    in_order = {name: found.models[name] for name in (BASE, *earlier, FEDERATED)} | found.models
    notes = tuple(each for each in found.notes if not each.startswith(UNFINISHED_WARNING))
    curve = found.model_copy(update={"models": in_order, "notes": notes}).select(
        *dict.fromkeys([found.metrics[0], LOSS])
    )
    run.add_learning_curve(curve)
    curve.plot_rounds(consortium.layout.learning_curve)


def add_hospital_runs(
    run: Run, consortium: Consortium, shared: Parent, columns: Mapping[str, str], *, intervals: bool = True
) -> None:
    """Personalize the shared model at every hospital, and store the results for `Run.hospitals`."""
    from tier_local.hospital.personalization import FinishedTask, personalize

    initial = consortium.read_initial_adapter().adapter
    rounds = consortium.task.terms.rounds
    task = FinishedTask(run.spec, shared, rounds, initial, columns, run.relaxed_rules, run.omits_noise)
    for name, network in consortium.networks.items():
        for site in network.training_sites:
            folder = run.folder / HOSPITALS_FOLDER / name / site.name
            settings = build_site_file(network, site, run.folder).model_copy(
                update={"threads": consortium.threads}
            )
            with progress_bars() as update:
                personalize(settings, task, folder, update, intervals=intervals)
            print_status(f"personalized the model at {name}/{site.name}")
