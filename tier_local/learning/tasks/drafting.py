"""Drafting a task of any kind: the user's choices, the kind's suggestions, and the recommended settings."""

import json
import logging
import shlex
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, get_args

from rich.filesize import decimal

from contracts.adapter.manifest import Manifest, Tensors
from contracts.errors import ProtocolError
from contracts.protocol.messages import MAX_PROPOSERS
from contracts.protocol.terms import DEFAULT_ROUNDS
from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.task.adapter import Ia3, Lora
from contracts.task.base_model import Precision
from contracts.task.communication import count_hospital_bytes, limit_inner_rounds
from contracts.task.data import get_data_keys, get_json_schema, is_builtin_kind
from contracts.task.defaults import (
    PRIVATE_RATE_FACTOR,
    DraftSettings,
    count_vote_examples,
    merge_settings,
)
from contracts.task.draft import WAIVER_NOTICE, Draft
from contracts.task.probes import NO_SCORES_NOTICE
from contracts.task.proposal import get_proposal_format
from contracts.task.spec import PLACEHOLDER_NAME
from contracts.task.training import BUILTIN_TRAINER, MIN_MASKING_SITES
from contracts.validation.precision import (
    DEFAULT_NETWORKS,
    PLANNED_WIDTH,
    choose_test_share,
    describe_precision,
    estimate_precision,
)
from contracts.validation.statistics import counts_facts
from tier_local.common.errors import InputErrors, InvalidInputError, as_invalid_input
from tier_local.common.files import DEFAULT_CACHE
from tier_local.extras.flockit import FlockitConfig
from tier_local.learning.data.cells import match_label, parse_category
from tier_local.learning.data.disclosure import require_small_delta
from tier_local.learning.data.identifiers import count_identifiers
from tier_local.learning.data.layout import Header
from tier_local.learning.data.mapping import KEEPS_ANY_SHARE, TomlSource, load_tables
from tier_local.learning.data.tables import DataSource, open_tables
from tier_local.learning.kinds.base import DraftRequest
from tier_local.learning.kinds.fields import TARGET_ROLES
from tier_local.learning.kinds.registry import DEFAULT_KIND, import_kind, load_drafter
from tier_local.learning.models import model_cache as models
from tier_local.learning.models.auto_class import load_config
from tier_local.learning.models.float16 import require_no_overflow
from tier_local.learning.models.model_size import build_empty_model, get_context_length
from tier_local.learning.plugins.authoring import build_wheel
from tier_local.learning.plugins.scripts import SCRIPT_TRAINER
from tier_local.learning.plugins.store import Plugin, install_plugin, read_wheel
from tier_local.learning.run_file import list_run_warnings
from tier_local.learning.tasks.check import survey_data
from tier_local.learning.tasks.continuation import recall_columns, recall_weights, report_changes
from tier_local.learning.tasks.draft_options import (
    choose_epsilon,
    name_columns,
    parse_subgroups,
    require_valid_numbers,
    separate_sites,
)
from tier_local.learning.tasks.probes import store_probes
from tier_local.learning.tasks.task import Task
from tier_local.learning.training.saved_adapter import SavedAdapter
from tier_local.privacy.accounting import approximate_vote_noise

INVENTED_HOSPITAL_SIZE = 2000
_PLAIN_POSITIVES = {("0", "1"), ("no", "yes"), ("n", "y"), ("false", "true"), ("negative", "positive")}
_OPT_OUT = "pass --no-private (in Python, private=False), which each hospital must allow with a waiver"
_PROBES_REMEDY = "Pass public or synthetic ones with --probes, or --public-sample if this sample is such."

logger = logging.getLogger("collegium.draft")


def draft(
    data: DataSource,
    model: str | Path | None = None,
    *,
    kind: str | None = None,
    rounds: int = DEFAULT_ROUNDS,
    system: str | None = None,
    precision: Precision | None = None,
    options: Mapping[str, Any] | None = None,
    dictionary: TomlSource | None = None,
    positive_label: str | int | None = None,
    subgroups: Mapping[str, Sequence[float] | Sequence[str] | None] | Sequence[str] = (),
    one_row_per_person: bool = False,
    invented: bool = False,
    patients: int | None = None,
    private: bool | None = None,
    epsilon: float | None = None,
    delta: float | None = None,
    secure_aggregation: bool = False,
    probes: DataSource | None = None,
    public_sample: bool = False,
    robust: bool = False,
    blocks: int | None = None,
    freeze_a: bool = False,
    public_texts: str | Path | None = None,
    start_from: str | Path | None = None,
    flockit: str | Path | None = None,
    plugin: str | Path | None = None,
    trainer: str = BUILTIN_TRAINER,
    script: str | Path | None = None,
    script_args: str | Sequence[str] = (),
    model_cache: str | Path = DEFAULT_CACHE,
    warn: Callable[[str], None] = logger.warning,
    columns: Mapping[str, str] | None = None,
    site_column: str | None = None,
    **roles: str | Sequence[str],
) -> Task:
    """Return a task whose settings suit a model and a sample of data.

    Every network can read a task. So it gets only values that ten patients share or contribute to, and a
    table's identifiers are no inputs. `warn` receives all that was copied; see also `Task.copied_values`.

    Args:
        data: Files, a DataFrame, a Dataset or a list of dicts: about as much as a typical hospital has, or
            the data of several with a site column. It needs a patient column, or `one_row_per_person`.
        model: A Hugging Face name, a model's folder, `package:NAME` or `folder:NAME`.
        kind: Such as `tabular-classification`. Omit it for a causal language model.
        rounds: The rounds to train for.
        system: A language model's instruction, as the system message of every record that has none.
        precision: That of the base model's weights, such as `float16` or `nf4`. Default: by its size.
        options: The kind's own options, which replace those that it derives from the data.
        dictionary: Keys of the data dictionary by column, or a TOML file of them. They replace the guesses.
        positive_label: Of two labels, the one whose risk the model predicts.
        subgroups: The columns by which a validation divides the patients, each with its cut points, its
            categories, or None for those of the sample: `{"age": [65, 80], "sex": None}`.
        one_row_per_person: States that no person has two rows, for data without a patient column.
        invented: States that `data` describes no real person. Five rows then suffice, any of their values
            may be copied, and `hospital_size` is 2,000 whatever their number.
        patients: Those of all hospitals together, which choose a private task's adapter. Default:
            those in `data`, or 6,000 if it is `invented`.
        private: Whether to train with differential privacy. Default: yes. Without it, each hospital has
            to waive differential privacy for its data set.
        epsilon: Its ε, per patient; per record without a patient column. Implies `private`. Default: 8.
        delta: Its δ. Default: 1e-6, or less if `hospital_size` is above 2,500.
        secure_aggregation: Show each network's server only sums.
        probes: Public or synthetic records in the form of `data`, on which voters score proposals. Every
            network gets up to 1,024 of them, or 256 with a base model. Without any, a private task survives
            no dishonest network.
        public_sample: States that `data` is public or synthetic, so that it can supply the `probes`.
        robust: Average only the majority of proposals that agree most. This hinders backdoors, but the model
            learns little from a network with unusual patients.
        blocks: Adapt only this many top blocks of a causal language model, which is much faster, but learns
            less. The learning rate rises to make up for that. Default: all.
        freeze_a: Train only LoRA's B, in the last linear layer. A private task does, unless it has
            `blocks`, or writes text or JSON and has enough `patients`.
        public_texts: Texts (.txt) or records (.jsonl) to fit LoRA's A to. Never use patients' data.
            A frozen A is otherwise fitted to random texts.
        start_from: A PEFT folder or a run to continue from. It supplies the adapter's settings, and by
            default the `model`; a run also its instruction, columns and other data settings. Every network
            gets its weights, and each hospital has to accept them.
        flockit: FLockit's `conf.yaml`, which supplies the adapter's and the training settings, and by default
            the `model`. `warn` receives each key that the task does not honour.
        plugin: A wheel or a project's folder with the `kind` or the `trainer`. It is installed, and all
            its code runs in a sandbox.
        trainer: The name of the plugin's trainer.
        script: A Python file for NVFlare's Client API, FLock's SDK or Flower's `ClientApp`, which trains
            instead. Its folder becomes the plugin, and it is tried on the data in a sandbox. `kind` may then
            be a `module:class` in that folder.
        script_args: The arguments of the script or the `trainer`, with placeholders such as `{records}`.
        model_cache: The folder of base models and plugins.
        warn: Receives guesses, doubts and the copied values. Default: they are logged.
        columns: Column names by role, where they cannot be guessed: `prompt`, `completion`, `label`,
            `image`, `reasoning`, `target`, `event`, `patient` and others. The task remembers them.
        site_column: Names each row's hospital, and is no input of the model. Empty if there is none.
        **roles: The other `columns` as keywords.

    Raises:
        InvalidInputError: The data, the model and the options do not fit together.

    Example:
        ```python
        task = collegium.draft("notes.csv", model="Qwen/Qwen3-0.6B", completion="note", patient="mrn")
        task = collegium.draft(frame, kind="tabular-classification", label="died", one_row_per_person=True)
        ```
    """
    if flockit and (start_from or freeze_a or kind):
        raise InvalidInputError("--flockit chooses the adapter, so omit --start-from, --freeze-a and --kind")
    if blocks is not None and (flockit or start_from or freeze_a or kind):
        raise InvalidInputError("--blocks conflicts with --flockit, --start-from, --freeze-a and --kind")
    if (system and kind) or (precision and not (model or flockit or start_from)):
        raise InvalidInputError("--system needs a causal language model, and --precision a base model")
    if precision not in (None, *get_args(Precision)):
        raise InvalidInputError(f"precision must be one of {', '.join(get_args(Precision))}")
    entries, groups = load_tables(dictionary, "the dictionary"), parse_subgroups(subgroups)
    config, has_model = FlockitConfig.read(Path(flockit)) if flockit else None, bool(model)
    if config is not None:
        model = model or config.name_model()
    if start := SavedAdapter.read(Path(start_from), warn=lambda _: None) if start_from else None:
        model = model or start.base_model
        if start.task is None and not model:
            raise InvalidInputError(f"{start_from} does not name its base model; pass --model")
        if layout := _get_layout(start):
            kind, options = kind or layout["kind"], {**layout["options"], **(options or {})}
            columns = {**_name_earlier_columns(layout, {**(columns or {}), **roles}), **(columns or {})}
            if entries:
                raise InvalidInputError("--start-from supplies the dictionary, so omit --dictionary")
            entries, groups = layout.get("dictionary", {}), _get_subgroups(start) | groups
    is_default = private is None and epsilon is None
    require_valid_numbers(rounds, epsilon, delta, patients)
    epsilon = choose_epsilon(private, epsilon, delta)
    has_own_adapter = bool(blocks or config or freeze_a or start or public_texts)
    if epsilon and model and not (kind or blocks or config):
        # Noise would drown the gradients of a larger adapter, where a small one can learn the task.
        freeze_a |= start is None or (isinstance(start.settings, Lora) and start.settings.freeze_a)
    private_start = start.task if start and start.task and start.task.privacy else None
    if is_default and model and epsilon and not (freeze_a or private_start):
        raise InvalidInputError(
            "with --kind, --blocks, --flockit or --start-from, more of the model is trained, and the noise "
            "of differential privacy may leave little to learn. "
            "Choose: pass --private (in Python, private=True), "
            f"or {_OPT_OUT}"
        )
    if trainer != BUILTIN_TRAINER and plugin is None:
        raise InvalidInputError(f"the trainer {trainer} is not built in; pass --plugin")
    if script and (plugin or flockit):
        raise InvalidInputError(
            "--script supplies the plugin and the adapter, so omit --plugin and --flockit"
        )
    if (script or trainer != BUILTIN_TRAINER) and epsilon:
        raise InvalidInputError(
            f"a script or a plugin's trainer trains without differential privacy; {_OPT_OUT}"
        )
    with as_invalid_input(ValueError):
        trainer_args = shlex.split(script_args) if isinstance(script_args, str) else list(script_args)
    if "site" in roles:
        raise InvalidInputError("draft has no keyword site; pass site_column, as to simulate")
    if site_column is not None:
        roles["site"] = site_column
    cache, named = Path(model_cache), name_columns({**(columns or {}), **roles})
    files = open_tables(data)
    if start is not None:
        named = recall_columns(start, files[0], named) | named
        for warning in list_run_warnings(start.file):
            warn(f"warning: {start_from}: {warning}")
    files, site = separate_sites(files, named.pop("site", None), named, warn)
    probe_files = None if probes is None else open_tables(probes)
    installed = _install(Path(plugin), cache, warn) if plugin else None
    packaged = None
    if script:
        # Imported late, because it needs torch.
        from tier_local.extras.script_drafts import Script

        packaged = Script.install(Path(script), kind, files, cache, warn, has_base_model=bool(model))
        installed, kind, trainer = packaged.plugin, packaged.kind, SCRIPT_TRAINER
    if (entries or groups) and "dictionary" not in get_data_keys(kind or DEFAULT_KIND):
        raise InvalidInputError(
            "--dictionary and --subgroup need a --kind; a chat task's subgroups are its strata"
        )
    chosen = {
        "rounds": rounds,
        "plugin": installed and installed.wheel.digest,
        "public_texts": public_texts and str(Path(public_texts).absolute()),
        "data": {"kind": kind, "system": system, "options": options or None},
        "training": {
            "secure_aggregation": secure_aggregation or None,
            "trainer_args": trainer_args or None,
        },
        "aggregation": {"rule": "closest_majority"} if robust else None,
    }
    settings = merge_settings({"name": PLACEHOLDER_NAME}, chosen)
    if trainer != BUILTIN_TRAINER:
        # A script does a round's work, such as an epoch, in every inner round.
        settings["training"] |= {"trainer": trainer, "inner_rounds": 1}
    request = DraftRequest(
        settings,
        files,
        named,
        None,
        freeze_a,
        warn,
        epsilon is not None,
        one_row_per_person,
        max_tokens=config.values.cutoff_len if config else None,
        blocks=blocks,
        dictionary=entries,
        subgroups=groups,
        earlier_task=start.task if start else None,
        delta=delta,
        is_invented=invented,
        epsilon=None if start else epsilon,
        has_own_adapter=has_own_adapter,
        patients=patients or (DEFAULT_NETWORKS * INVENTED_HOSPITAL_SIZE if invented else None),
    )
    with as_invalid_input(ProtocolError):
        if installed:
            installed.wheel.require(kind or DEFAULT_KIND, trainer)
        # Before the download, which can take an hour.
        errors = InputErrors()
        if public_texts and not Path(public_texts).is_file():
            errors.append(InvalidInputError(f"--public-texts: {public_texts} is not a file"))
        if model and is_builtin_kind(kind or DEFAULT_KIND):
            with errors.collect():
                import_kind(kind or DEFAULT_KIND, None).require_data(request)
        errors.raise_if_any()
        source, folder = models.fetch_for_draft(str(model), cache) if model else (None, None)
        if start is not None:
            # A PEFT folder's settings can depend on the base model's weights.
            start = SavedAdapter.read(start.file, model_folder=folder, warn=warn)
        settings = merge_settings(settings, {"model": source and str(source)})
        suggest = load_drafter(kind or DEFAULT_KIND, folder, installed)
        settings = merge_settings(settings, suggest(replace(request, settings=settings, model_folder=folder)))
        sampled = settings.pop("patients", settings["hospital_size"])
        calibrated = settings.pop("calibrated", None)
        settings["hospital_size"] = _choose_hospital_size(settings["hospital_size"], request)
        if start is not None:
            settings = _continue_from(start, settings, warn, freeze_a=freeze_a)
        if start is not None and start.task is not None:
            weights = recall_weights(start.task, settings["data"], is_private=bool(epsilon))
            settings = merge_settings(settings, {"data": weights})
        if positive_label is not None or not (start and start.task):
            settings = _order_labels(settings, positive_label, warn)
        if epsilon is not None:
            settings = _add_privacy(settings, cache, request, epsilon)
            settings = merge_settings(settings, {"privacy": {"calibrated": calibrated}})
        if private_start and epsilon and model and not freeze_a:
            settings["training"]["learning_rate"] = private_start.training.learning_rate
        elif epsilon and model and not freeze_a:
            rate = settings["training"]["learning_rate"]
            settings["training"]["learning_rate"] = round(PRIVATE_RATE_FACTOR * rate, 6)
        if config is not None and folder is not None:
            settings = config.apply(settings, get_context_length(folder), warn, has_model=has_model)
        if precision is not None:
            settings = merge_settings(settings, {"base_model": {"precision": precision}})
        settings = merge_settings(settings, {"columns": {"site": site}})
        settings = packaged.fit(settings) if packaged else settings
        task = Task((parsed := Draft.parse(settings)).shorten().settings, cache)
        if config is not None and epsilon is None:
            config.warn_of_step_limits(parsed.to_spec().training, settings["hospital_size"], warn)
    if folder is not None and (spec := parsed.to_spec()).data.tags.generates_text:
        require_no_overflow(load_config(folder), spec.base_model.precision)
    _require_start_fits(task, folder)
    if start is not None and start.task is not None:
        report_changes(start.task, parsed.to_spec(), warn)
    if probes is not None or public_sample:
        task = add_probes(task, data if probe_files is None else probe_files, warn)
    task = _plan_transfers(task, folder, warn)
    task = _plan_validation(task, None if invented else sampled, request.sites, warn)
    if invented:
        warn(
            f"invented rows show no hospital's size, so hospital_size is {INVENTED_HOSPITAL_SIZE}; correct it"
        )
        if task.spec.data.labels:
            warn(
                "the validation's plan assumes their frequencies of labels; correct data.expected_shares too"
            )
    _report(task, warn)
    return task


def _order_labels(
    settings: DraftSettings, positive: str | int | None, warn: Callable[[str], None]
) -> dict[str, Any]:
    """Make the user's positive label the second of two, or else warn of a guess."""
    labels, target = list(settings["data"].get("labels") or ()), settings["data"].get("target")
    if positive is None:
        if target and len(labels) == 2 and tuple(map(str.casefold, labels)) not in _PLAIN_POSITIVES:
            warn(
                f"warning: {target!r}: {labels[1]!r} is taken for the positive label; "
                "name it with --positive-label"
            )
        return dict(settings)
    label = match_label(parse_category("", positive, labels), labels)
    if len(labels) != 2 or label not in labels:
        raise InvalidInputError(f"--positive-label must be one of two labels, but the task's are {labels}")
    return merge_settings(settings, {"data": {"labels": sorted(labels, key=lambda each: each == label)}})


def _get_subgroups(start: SavedAdapter) -> dict[str, dict[str, Any]]:
    data = start.task.data.model_dump(mode="json", exclude_unset=True) if start.task else {}
    return dict(data.get("subgroups", {}))


def _get_layout(start: SavedAdapter) -> dict[str, Any]:
    """Return the keys of an earlier task's `data` that its weights depend on, such as columns and scales."""
    if start.task is None:
        return {}
    data = start.task.data
    dictionary = data.model_dump(mode="json", include={"dictionary"}, exclude_unset=True)
    return data.model_dump(mode="json", include={*data.layout_keys}) | dictionary


def _name_earlier_columns(layout: DraftSettings, named: Mapping[str, object]) -> dict[str, str]:
    """Return the columns that an earlier model reads, for the roles that the user has not named."""
    inputs = {"inputs": ",".join(layout["inputs"])} if layout["inputs"] else {}
    event = {"event": layout["event"]} if "event" in layout else {}
    return inputs | event | ({} if named.keys() & TARGET_ROLES else {"target": layout["target"]})


def _continue_from(
    start: SavedAdapter, settings: DraftSettings, warn: Callable[[str], None], *, freeze_a: bool
) -> dict[str, Any]:
    """Replace the suggestions that an earlier adapter's weights depend on."""
    adapter = start.settings.model_dump(mode="json", exclude_defaults=True, exclude={"freeze_a"})
    changes: dict[str, Any] = {
        "start_from": str(start.file.absolute()),
        "adapter": {"freeze_a": freeze_a or None},
    }
    if (earlier := start.task) is None:
        warn("warning: a PEFT folder does not prove its base model, or the order of its labels; check them")
    else:
        changes["base_model"] = {"precision": earlier.base_model.precision}
        # A larger share would test the model on patients whom it was trained on.
        changes["data"] = _get_layout(start) | earlier.data.model_dump(
            include={"test_share"}, exclude_unset=True
        )
        settings = merge_settings(settings, {"data": {"dictionary": None, "options": None}})
        if (labels := changes["data"].get("labels")) and {*labels} != {*settings["data"].get("labels", ())}:
            settings = merge_settings(settings, {"data": {"expected_shares": None}})
            changes["data"] |= earlier.data.model_dump(include={"expected_shares"}, exclude_unset=True)
        if earlier.training.averages_label_shares:
            changes["training"] = {"averages_label_shares": True}
        if earlier.data.tags.generates_text and earlier.privacy and earlier.aggregation.space == "factors":
            changes["aggregation"] = {"space": "factors"}
        if earlier.data.tags.generates_text and adapter["method"] == "full":
            # LoRA's rate would ruin the weights.
            changes["training"] = {"learning_rate": earlier.training.learning_rate}
    if freeze_a and settings["data"].get("labels") and not (earlier and earlier.training.pools_intercepts):
        # A is not fitted again, and under any other A, B's first column is no intercept.
        changes = merge_settings(changes, {"training": {"pools_intercepts": False}})
    warn(
        f"every network will get the weights in {start.file}, and no ε of this task covers the records "
        "behind them. Each hospital has to approve the task with `--accept-weights initial-adapter`."
    )
    return merge_settings({**settings, "adapter": adapter}, changes)


def _require_start_fits(task: Task, model_folder: Path | None) -> None:
    """Refuse an earlier adapter that building the task would refuse."""
    # Reading one with a known task has compared the base models' digests.
    if (start := task.read_start(warn=lambda _: None)) is None or start.task is not None:
        return
    spec = Draft.parse(task.settings).to_spec()
    start.convert(spec.adapter, _outline_adapter(task, spec, model_folder))


def _outline_adapter(task: Task, spec: TaskSpec, model_folder: Path | None) -> Tensors:
    """Return tensors with the names and shapes of the task's adapter."""
    # Imported late, because it needs torch.
    from tier_local.learning.training.adapters import outline_adapter

    if spec.data.tags.generates_text and model_folder is not None and isinstance(spec.adapter, Lora | Ia3):
        # A language model can take minutes to load.
        return outline_adapter(spec.adapter, build_empty_model(model_folder))
    return task.load_kind().create_initial_adapter(spec)


def add_probes(task: Task, data: DataSource, warn: Callable[[str], None]) -> Task:
    """Return a copy of a task whose voters score on a sample of these public records."""
    # Public records need not name a patient or a site.
    header = Header((files := open_tables(data))[0])
    absent = {role: "" for role in ("patient", "site") if not header.find([task.columns.get(role, "")])}
    checked = task.check(files, columns=absent, mapping=KEEPS_ANY_SHARE)
    probes = store_probes(checked, count_vote_examples(task.settings), task.model_cache)
    warn(f"every network will get {probes.records:,} of the public records in full, and score on them")
    if found := count_identifiers(checked.lines):
        kinds = ", ".join(f"{kind} in {count}" for kind, count in found.items())
        warn(f"warning: the probe records seem to contain identifiers ({kinds}); use only public ones")
    return task.update(probes=probes.model_dump())


def _plan_transfers(task: Task, model_folder: Path | None, warn: Callable[[str], None]) -> Task:
    """Limit the inner rounds by the adapter's size, and show what a round transfers in both tiers."""
    # Imported late, because it needs torch.
    from tier_local.learning.models.decoder import ARCHITECTURE_ERRORS

    spec = Draft.parse(task.settings).to_spec()
    if not is_builtin_kind(spec.data.kind):
        # A plugin's process that has seen records could put them into the tensors' shapes.
        return task
    try:
        manifest = Manifest.from_tensors(_outline_adapter(task, spec, model_folder))
    except (InvalidInputError, *ARCHITECTURE_ERRORS) as error:
        # Building the task would fail too, but the author needs the draft in order to correct it.
        warn(f"warning: cannot compute the adapter's size: {error}")
        return task
    spec = spec.model_copy(update={"manifest": manifest})
    inner_rounds = limit_inner_rounds(spec, task.settings["hospital_size"])
    if inner_rounds < spec.training.inner_rounds:
        task = task.update(training={"inner_rounds": inner_rounds})
        spec = Draft.parse(task.settings).to_spec().model_copy(update={"manifest": manifest})
    warn(_describe_bytes(spec))
    return task


def _plan_validation(task: Task, patients: int | None, sites: int, warn: Callable[[str], None]) -> Task:
    """Choose the test share, and show what a study of the sample's patients, if real, could report."""
    spec = Draft.parse(task.settings).add_noise(approximate_vote_noise).to_spec()
    hospitals = sites or DEFAULT_NETWORKS * (MIN_MASKING_SITES if spec.training.secure_aggregation else 1)
    subject = "this sample" if patients else "the expected patients"
    patients = patients or hospitals * task.settings["hospital_size"]
    # Fine-tuning needs its patients more. And a model that is continued has been trained on the others.
    if spec.is_from_scratch and not task.has_outside_start:
        share = choose_test_share(spec, patients, hospitals)
        if share != spec.data.test_share:
            task = task.update(data={"test_share": share})
            spec = spec.model_copy(update={"data": spec.data.model_copy(update={"test_share": share})})
    tested = (share := spec.data.test_share) * patients
    level = "" if estimate_precision(spec, tested, hospitals).is_within(PLANNED_WIDTH) else "warning: "
    movable = 0 if "start_from" in task.settings else patients
    warn(
        f"{level}a validation on {share:.0%} of {subject}, at {hospitals} hospital(s), would have "
        + describe_precision(spec, tested, hospitals, movable)
    )
    return task


def _describe_bytes(spec: TaskSpec) -> str:
    proposal_bytes = get_proposal_format(spec).file_bytes
    lines = [
        f"  {count:2} networks: {decimal(count_hospital_bytes(spec, count))} at each hospital, "
        f"{decimal(count * count * proposal_bytes)} at the hub"
        for count in (4, MAX_PROPOSERS)
    ]
    key = "steps" if spec.training.gradient_averaging else "inner_rounds"
    heading = (
        f"model data per round, with {key} = {spec.training.max_inner_rounds} "
        f"(flat FedAvg would move {decimal(2 * spec.manifest.file_bytes)} at each hospital):"
    )
    return "\n".join([heading, *lines])


def _report(task: Task, warn: Callable[[str], None]) -> None:
    """Show what the task publishes, and how it protects patients."""
    lines = (
        f"  {key} = {json.dumps(value, ensure_ascii=False)}" for key, value in task.copied_values.items()
    )
    warn(
        "\n".join(["every network can read what the draft took from your data:", *map(sanitize_line, lines)])
    )
    if not (privacy := task.settings.get("privacy")):
        remedy = " To add it, pass --private (in Python, private=True)."
        warn(f"warning: {WAIVER_NOTICE}{'' if 'trainer' in task.settings['training'] else remedy}")
        return
    warn(f"training has differential privacy with ε = {privacy['epsilon']:g} per {privacy['unit']}")
    if not task.spec.has_scores:
        warn(f"warning: {NO_SCORES_NOTICE} {_PROBES_REMEDY}")
    if task.spec.data.tags.generates_text:
        warn(f"that costs quality: {_quote_results(task.spec)}")


def _quote_results(spec: TaskSpec) -> str:
    """Return what has been measured for this kind of output, with a small model."""
    data, unshared = spec.data, "and less unless a network's hospitals share their noise"
    if data.labels:
        return f"in the benchmark privacy.lora, 3,600 patients keep 82% of the accuracy, {unshared}"
    if get_json_schema(data) is not None:
        return f"in the benchmark writing.quick, 5,000 patients give an F1 of 0.34 for diseases, {unshared}"
    if counts_facts(data):
        return "a set of labels is trained like an extraction, but no benchmark measures it"
    if isinstance(spec.adapter, Lora) and spec.adapter.freeze_a:
        return (
            "only the last layer is trained, which learns the texts' style but little of their content. "
            "If the hospitals have thousands of patients, state their number with --patients"
        )
    return "with 2,000 to 10,000 patients, the loss on short answers was 1.46 to 1.38 nats (ADR 0135)"


def _install(plugin: Path, cache: Path, progress: Callable[[str], None]) -> Plugin:
    with tempfile.TemporaryDirectory() as scratch:
        wheel = build_wheel(plugin, Path(scratch)) if plugin.is_dir() else plugin
        return install_plugin(read_wheel(wheel), cache, progress)


def _choose_hospital_size(count: int, request: DraftRequest) -> int:
    """Return the size of a typical hospital, given that of the whole sample."""
    return INVENTED_HOSPITAL_SIZE if request.is_invented else max(1, count // max(1, request.sites))


def _add_privacy(
    settings: DraftSettings, cache: Path, request: DraftRequest, epsilon: float
) -> dict[str, Any]:
    """Add a guarantee, and drop the suggestions for which a private task has its own recommendations."""
    kind = (task := Task(settings, cache)).load_kind()
    units, unit, contradictions = survey_data(kind, request.files, task.columns)
    for each in contradictions:
        request.warn(f"warning: registration would refuse this data: {each}")
    require_small_delta(request.delta, size := _choose_hospital_size(units, request), unit)
    changes = {
        "hospital_size": size,
        "privacy": {"epsilon": epsilon, "delta": request.delta, "unit": unit},
        "training": {"epochs": None, "batch_size": None},
        "min_improvement": None,
    }
    settings = merge_settings(settings, changes)
    try:
        if (spec := Draft.parse(settings).to_spec()).plugin:
            # Only its model shows whether a plugin's kind mixes patients.
            kind.create_initial_adapter(spec)
    except (ProtocolError, InvalidInputError) as error:
        raise InvalidInputError(f"{error}. To train without differential privacy, {_OPT_OUT}") from error
    return settings
