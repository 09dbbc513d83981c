"""The sample of the data from which a `ModuleKind` suggests a draft.

From the data, the draft contains the names of columns, rounded scales, the labels and categories that
several patients share, and the labels' rounded frequencies.
"""

import json
import random
import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from pydantic import ValidationError

from contracts.sanitize import describe_validation_error
from contracts.task.data import ModuleData
from tier_local.data.cells import match_label, merge_spellings, parse_category, parse_cell
from tier_local.data.layout import Header
from tier_local.data.records import InvalidRecordError
from tier_local.data.row_files import RowFile
from tier_local.errors import InvalidInputError
from tier_local.kinds.features import MIN_SHARED_RECORDS, round_shares
from tier_local.kinds.fields import TARGET_ROLES, FieldLayout

_SAMPLE_RECORDS = 2000
_NEGATIVE_LABELS = {"0", "false", "no", "none", "negative", "normal", "benign", "healthy", "absent"}
_IDENTIFIER = re.compile(r"(^|(?<!concept)[ _])id$", re.IGNORECASE)


class Sample:
    """A random sample with one record per patient, so that no patient's own value can look frequent."""

    def __init__(
        self, files: Sequence[RowFile], data: ModuleData, named: Mapping[str, str], has_labels: bool
    ) -> None:
        self.records, self.rejected = 0, Counter[str]()
        self.patients_by_label: defaultdict[str, set[object]] = defaultdict(set)
        self.records_by_label = Counter[str]()
        generator, kept = random.Random(0), dict[object, tuple[float, dict[str, Any]]]()
        for row in (row for file in files for row in FieldLayout.detect(file, data, named).read(file)):
            try:
                fields = dict(row.require_fields())
                patient = fields.get("patient", self.records)
                if has_labels:
                    label = fields[data.target] = parse_category(data.target, fields[data.target])
                    self.patients_by_label[label].add(patient)
                    self.records_by_label[label] += 1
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


def parse_data(section: Mapping[str, Any]) -> ModuleData:
    """Validate a draft's `data` section. Raises `InvalidInputError`."""
    try:
        return ModuleData.model_validate_json(json.dumps(section, default=str))
    except ValidationError as error:
        raise InvalidInputError(describe_validation_error(error, "the columns")) from None


def select_columns(
    header: Header, named: Mapping[str, str], inputs: Sequence[str] | None, targets: Sequence[str]
) -> dict[str, Any]:
    """Return a new task's `inputs` and `target`, from the user's names or else those of `DraftDefaults`."""
    if len(given := [named[role] for role in TARGET_ROLES if role in named]) > 1:
        raise InvalidInputError("name the column to predict once: as the target or as the label")
    if (target := header.find(given or targets)) is None:
        wanted = " or ".join(given or targets)
        raise InvalidInputError(f"there is no column {wanted} to predict; name it with --column target=NAME")
    if "inputs" in named:
        chosen = [name.strip() for name in named["inputs"].split(",")]
    elif inputs is None:
        roles = {target, *header.list_patient_columns(), *(header.find([name]) for name in named.values())}
        chosen = [name for name in header.names if name not in roles and not _IDENTIFIER.search(name)]
    else:
        chosen = list(filter(None, [header.find(inputs)]))
    if inputs is None:
        chosen = [column for name in chosen for column in _expand_vector(header, name)]
    return {"inputs": chosen, "target": target}


def _expand_vector(header: Header, name: str) -> list[str]:
    """Return one column for each element if the column holds lists of numbers of one length."""
    cells = [parse_cell(row.get(name)) for row in header.rows]
    lengths = {len(cell) if isinstance(cell, list) else 0 for cell in cells if cell is not None}
    return (
        [f"{name}.{index}" for index in range(max(lengths))]
        if len(lengths) == 1 and 0 not in lengths
        else [name]
    )


def select_labels(sample: Sample, target: str) -> dict[str, Any]:
    """Return a new task's `labels` and `stratum_weights`. Of two labels, the second is the positive one."""
    found = Counter({label: len(patients) for label, patients in sample.patients_by_label.items()})
    counts = {label: n for label, n in merge_spellings(found).items() if label and n >= MIN_SHARED_RECORDS}
    if len(counts) < 2:
        raise InvalidInputError(
            f"{target!r} needs two labels with at least {MIN_SHARED_RECORDS} patients each"
        )
    labels = sorted(counts)
    if len(labels) == 2:
        labels.sort(key=lambda label: (label.casefold() not in _NEGATIVE_LABELS, -counts[label]))
    records = Counter[object]()
    for spelling, count in sample.records_by_label.items():
        records[match_label(spelling, labels)] += count
    return {"labels": labels, "stratum_weights": round_shares({label: records[label] for label in labels})}
