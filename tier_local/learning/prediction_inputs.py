"""The reading of new records, which have no target, for `Run.predict`."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from collegium.common.cli.output import print_status
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import parse_text
from tier_local.learning.data.dictionary_check import DictionaryCheck, refuse_contradictions
from tier_local.learning.data.layout import Header
from tier_local.learning.data.mapping import SiteMapping
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.tables import DataSource, open_tables
from tier_local.learning.kinds.base import AnyKind


def read_inputs(
    kind: AnyKind,
    data: DataSource,
    trained: Mapping[str, str],
    columns: Mapping[str, str] | None,
    mapping: SiteMapping,
) -> tuple[list[dict[str, Any]], list[Any]]:
    """Return a result for each row, with any `patient` and `error`, and the examples of those without errors.

    `columns` replace those by role with which the model was `trained`.
    """
    results: list[dict[str, Any]] = []
    examples = []
    named, own = mapping.name_columns(columns), mapping.without(kind.data.subgroup_columns)
    check = DictionaryCheck(kind.data, own.rules)
    for file in open_tables(data):
        layout = kind.detect_input_layout(file, _select_input_columns(file, trained, named) | own.absent)
        patients = layout.read_patient_cells(file)
        for row in check.read(file, layout):
            results.append(result := {})
            with suppress(KeyError, InvalidRecordError):
                result["patient"] = parse_text("patient", patients[row.number])
            try:
                examples.append(kind.parse_input(layout, row.require_fields()))
            except (InvalidRecordError, InvalidInputError) as reason:
                result["error"] = f"{file.unit} {row.number}: {reason}"
    contradictions, warnings = check.review()
    refuse_contradictions(contradictions)
    for warning in warnings:
        print_status(f"warning: {warning}")
    if not examples:
        raise InvalidInputError(f"no record is usable; {results[0]['error']}")
    for name in check.list_empty_inputs():
        print_status(f"warning: {name!r} is missing in every record, so no prediction can use it")
    if unusable := len(results) - len(examples):
        print_status(f"warning: {unusable} record(s) have no prediction; see the column `error`")
    return results, examples


def _select_input_columns(
    file: RowFile, trained: Mapping[str, str], columns: Mapping[str, str]
) -> dict[str, str]:
    """Return the columns by role. Unlike training data, new records need no patient and no site."""
    named = dict(trained)
    if "patient" in named and not Header(file).find([named["patient"]]):
        del named["patient"]
    return {role: name for role, name in {**named, **columns}.items() if name and role != "site"}
