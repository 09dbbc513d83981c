"""Generation of a draft for a task without a causal language model, calibrated on a sample of the data.

From the data, the draft contains the names of columns, rounded scales, and the labels and categories that
several patients share.
"""

import json
import math
import random
import re
import tomllib
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from pydantic import ValidationError

from contracts.protocol.early_stopping import DRAFT_EARLY_STOPPING
from contracts.sanitize import describe_validation_error
from contracts.task.base_model import NoSource, Source
from contracts.task.data import ModuleData, is_builtin_kind
from tier_local.data.cells import parse_category, parse_cell
from tier_local.data.records import InvalidRecordError, RecordReader
from tier_local.data.row_files import RowFile
from tier_local.errors import InvalidInputError
from tier_local.kinds.features import MIN_SHARED_RECORDS, round_to_two_digits
from tier_local.kinds.language.layouts import match_label
from tier_local.kinds.module import ArrayExample, Classifier, DraftDefaults, Fields, ModuleKind
from tier_local.kinds.registry import import_kind
from tier_local.plugins.store import Plugin
from tier_local.tasks.drafts import STRATUM_WEIGHTS_COMMENT, merge_spellings, to_toml, to_toml_pair
from tier_local.tasks.fields import FieldLayout, Header, parse_assignments
from tier_local.tasks.task_files import parse_draft
from tier_local.training.scoring import MAX_LOSS_NATS

_SAMPLE_RECORDS = 2000
_TOLERANCE_SHARE = 0.05
"""The share of a naive prediction's loss by which an accepted proposal may raise the loss."""
_MIN_IMPROVEMENT_SHARE = 0.002
_RARE_LABEL_RATIO = 0.2
_MIN_RARE_RECORDS = 50
"""With equal weights and fewer records of a label, one or two held-out patients would decide a vote."""
_NEGATIVE_LABELS = {"0", "false", "no", "none", "negative", "normal", "benign", "healthy", "absent"}
_IDENTIFIER = re.compile(r"(^|(?<!concept)[ _])id$", re.IGNORECASE)
_MIN_INNER_STEPS, _MAX_INNER_ROUNDS, _MAX_STEPS = 10, 5, 2000


class _Sample:
    """A random sample with one record per patient, so that no patient's own value can look frequent."""

    def __init__(
        self, files: Sequence[RowFile], data: ModuleData, named: Mapping[str, str], has_labels: bool
    ) -> None:
        self.records, self.rejected = 0, Counter[str]()
        self.patients_by_label: defaultdict[str, set[object]] = defaultdict(set)
        generator, kept = random.Random(0), dict[object, tuple[float, Fields]]()
        for row in (row for file in files for row in FieldLayout.detect(file, data, named).read(file)):
            try:
                fields = dict(row.require_fields())
                patient = fields.get("patient", self.records)
                if has_labels:
                    label = fields[data.target] = parse_category(data.target, fields[data.target])
                    self.patients_by_label[label].add(patient)
            except InvalidRecordError as error:
                self.rejected[str(error)] += 1
                continue
            self.records += 1
            if (key := generator.random()) < kept.get(patient, (1.0,))[0]:
                kept[patient] = key, fields
            if len(kept) > 2 * _SAMPLE_RECORDS:
                kept = dict(sorted(kept.items(), key=lambda item: item[1][0])[:_SAMPLE_RECORDS])
        self.rows = [{column: each[column] for column in data.columns} for _, each in kept.values()]
        if len(kept) < MIN_SHARED_RECORDS:
            reasons = "".join(f"; rejected: {reason}" for reason, _ in self.rejected.most_common(1))
            raise InvalidInputError(f"a draft needs usable records of {MIN_SHARED_RECORDS} patients{reasons}")


def build_module_draft(
    name: str,
    paths: Sequence[Path],
    columns: Sequence[str] = (),
    options: Sequence[str] = (),
    base_model: tuple[Source, Path] | None = None,
    warn: Callable[[str], None] = lambda _: None,
    plugin: Plugin | None = None,
) -> str:
    """Return a draft task spec as commented TOML, after trying one backward pass with it.

    Args:
        name: The kind of task.
        paths: Sample data, about as much as a typical hospital has.
        columns: `target=NAME`, `inputs=A,B`, `patient=NAME` or `time=NAME`. Default: detected.
        options: The kind's options as `NAME=JSON`, which override the calibrated ones.
        base_model: The source and the local folder of a pretrained model.
        warn: Receives a message about each kind of record that the task would reject.
        plugin: The plugin with the kind, if that is not built in.

    Raises:
        InvalidInputError: The kind is unknown, or does not fit the data, the options or the model.
    """
    source, folder = base_model or (NoSource(kind="none"), None)
    files, named = list(map(RowFile.detect, paths)), parse_assignments(columns, "--column")
    given = {key: parse_cell(value) for key, value in parse_assignments(options, "--option").items()}
    kind_type = import_kind(name, plugin)
    section = {"kind": name, "options": given}
    section |= _select_columns(Header(files[0]), kind_type.defaults, named)
    others = {role: column for role, column in named.items() if role not in ("inputs", "target")}
    data = _parse_data(section)
    sample = _Sample(files, data, others, has_labels=issubclass(kind_type, Classifier))
    if sample.patients_by_label:
        data = _parse_data(section := section | _select_labels(sample, data.target))
    kind_type.check_task(data, folder)
    try:
        chosen = dict(kind_type.calibrate(data, sample.rows, folder))
    except InvalidRecordError as error:
        raise InvalidInputError(f"the records do not fit {name}: {error}") from None
    for key, value in given.items():
        is_table = isinstance(value, dict) and isinstance(chosen.get(key), dict)
        chosen[key] = chosen[key] | value if is_table else value
    kind = kind_type(_parse_data(section | {"options": chosen}), folder)
    examples = _encode(kind, sample)
    for reason, count in sample.rejected.most_common():
        warn(f"warning: at least {count} record(s) would be rejected: {reason}")
    digest = None if plugin is None or is_builtin_kind(name) else plugin.wheel.digest
    baseline_nats = _try_model(kind, _render(kind, source, digest, sample.records, baseline_nats=1), examples)
    return _render(kind, source, digest, sample.records, baseline_nats)


def _parse_data(section: Mapping[str, Any]) -> ModuleData:
    try:
        return ModuleData.model_validate_json(json.dumps(section, default=str))
    except ValidationError as error:
        raise InvalidInputError(describe_validation_error(error, "the columns")) from None


def _select_columns(header: Header, defaults: DraftDefaults, named: Mapping[str, str]) -> dict[str, Any]:
    if (target := header.find([named["target"]] if "target" in named else defaults.target)) is None:
        wanted = named.get("target") or " or ".join(defaults.target)
        raise InvalidInputError(f"there is no column {wanted} to predict; name it with --column target=NAME")
    if "inputs" in named:
        inputs = [name.strip() for name in named["inputs"].split(",")]
    elif defaults.inputs is None:
        roles = {target, *header.list_patient_columns(), *(header.find([name]) for name in named.values())}
        inputs = [name for name in header.names if name not in roles and not _IDENTIFIER.search(name)]
    else:
        inputs = list(filter(None, [header.find(defaults.inputs)]))
    if defaults.inputs is None:
        inputs = [column for name in inputs for column in _expand_vector(header, name)]
    return {"inputs": inputs, "target": target}


def _expand_vector(header: Header, name: str) -> list[str]:
    """Return one column for each element if the column holds lists of numbers of one length."""
    cells = [parse_cell(row.get(name)) for row in header.rows]
    lengths = {len(cell) if isinstance(cell, list) else 0 for cell in cells if cell is not None}
    return (
        [f"{name}.{index}" for index in range(max(lengths))]
        if len(lengths) == 1 and 0 not in lengths
        else [name]
    )


def _select_labels(sample: _Sample, target: str) -> dict[str, Any]:
    found = Counter({label: len(patients) for label, patients in sample.patients_by_label.items()})
    counts = {label: n for label, n in merge_spellings(found).items() if label and n >= MIN_SHARED_RECORDS}
    if len(counts) < 2:
        raise InvalidInputError(
            f"{target!r} needs two labels with at least {MIN_SHARED_RECORDS} patients each"
        )
    labels = sorted(counts)
    if len(labels) == 2:
        labels.sort(key=lambda label: (label.casefold() not in _NEGATIVE_LABELS, -counts[label]))
    has_rare = _MIN_RARE_RECORDS <= min(counts.values()) < _RARE_LABEL_RATIO * max(counts.values())
    return {"labels": labels, "stratum_weights": "equal" if has_rare else "examples"}


def _encode(kind: ModuleKind[Any], sample: _Sample) -> list[ArrayExample]:
    data, reader, examples = kind.data, RecordReader(kind.data), []
    for row in sample.rows:
        if data.labels:
            row[data.target] = match_label(row[data.target], data.labels)
        try:
            record = reader.record(json.dumps({"fields": kind.prepare(row)}).encode())
            examples += kind.encode([record]).examples
        except (InvalidRecordError, InvalidInputError) as error:
            sample.rejected[str(error)] += 1
    if 2 * len(examples) < len(sample.rows):
        raise InvalidInputError(f"most records are not usable: {sample.rejected.most_common(1)[0][0]}")
    return examples


def _try_model(kind: ModuleKind[Any], draft: str, examples: Sequence[ArrayExample]) -> float:
    """Run a backward pass, and return the loss of a naive prediction."""
    model = kind.load_model(parse_draft(tomllib.loads(draft), "the draft"), torch.device("cpu"), None)
    model.backward(examples[:2], np.ones(2))
    if (baseline_nats := kind.estimate_baseline(examples)) is None:
        baseline_nats = float(torch.cat([losses for *_, losses in model.predict(None, examples)]).mean())
    if not 0.001 < baseline_nats < MAX_LOSS_NATS:
        raise InvalidInputError(
            f"a naive prediction has a loss of {baseline_nats:.3g}, but votes compare only losses between "
            f"0 and {MAX_LOSS_NATS:g} nats; check the scales of the inputs and the target"
        )
    return baseline_nats


def _render(
    kind: ModuleKind[Any], source: Source | NoSource, plugin: str | None, records: int, baseline_nats: float
) -> str:
    data, defaults = kind.data, kind.defaults
    steps = math.ceil(defaults.epochs * max(1, records / defaults.batch_size))
    tolerance, min_improvement = (
        round(round_to_two_digits(1e6 * share * baseline_nats))
        for share in (_TOLERANCE_SHARE, _MIN_IMPROVEMENT_SHARE)
    )
    adapter = {"method": "lora", "rank": 16, "alpha": 32} if defaults.use_lora else {"method": "full"}
    section = _format_table(data.model_dump(include={"kind", "inputs", "target"}))
    if data.labels:
        section += f"""
# Of two labels, the second is the positive one for AUPRC and F1.
labels = {to_toml(data.labels)}
{STRATUM_WEIGHTS_COMMENT}
stratum_weights = {to_toml(data.stratum_weights)}"""
    options = kind.options.model_dump(mode="json", exclude_none=True)
    tables = {name: options.pop(name) for name, value in list(options.items()) if isinstance(value, dict)}
    subtables = "".join(f"\n\n[data.options.{name}]\n{_format_table(each)}" for name, each in tables.items())
    return f"""\
# A draft task spec. Edit it as needed; the reference of task kinds describes the options.
# Every participating network can read this file, including the scales and names taken from the sample.
schema = "collegium.task/2"
{_format_table({"name": "my-task", "plugin": plugin})}
# purpose = "One sentence that each hospital reads before it approves."
# Voters refuse a proposal that raises the loss by more than this, in millionths of a nat.
# It is {_TOLERANCE_SHARE:.0%} of a naive prediction's loss ({baseline_nats:.2g} nats).
tolerance_micronats = {tolerance}

[base_model]
source = {to_toml(source.model_dump())}

[adapter]
{_format_table(adapter)}

[data]
{section}
# Held-out examples that each hospital evaluates in a vote.
max_vote_examples = 1024

[data.options]
{_format_table(options)}{subtables}

[training]
learning_rate = {defaults.learning_rate}
batch_size = {defaults.batch_size}
# Each round, a hospital makes `epochs` passes over its examples, in at most `steps` optimizer steps.
epochs = {defaults.epochs}
steps = {np.clip(4 * steps, _MIN_INNER_STEPS, _MAX_STEPS)}
# How often per round a network averages its hospitals' models.
inner_rounds = {np.clip(steps // (2 * _MIN_INNER_STEPS), 1, _MAX_INNER_ROUNDS)}
seed = 1

[training.schedule]
restart_warmup_steps = 3
shape = "cosine"
rounds = 5

[early_stopping]
rounds = {DRAFT_EARLY_STOPPING.rounds}
min_improvement_micronats = {min_improvement}

[aggregation]
rule = "mean"
"""


def _format_table(values: Mapping[str, object]) -> str:
    return "\n".join(to_toml_pair(name, value) for name, value in values.items() if value is not None)
