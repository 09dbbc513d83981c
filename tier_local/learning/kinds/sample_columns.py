"""The choice of a new task's input, target and event columns, from a file's header and the user's names."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from contracts.task.tags import get_tags
from tier_local.common.errors import InputErrors, InvalidInputError
from tier_local.learning.data.cells import parse_cell
from tier_local.learning.data.identifier_columns import explain_identifier_name, require_known_patients
from tier_local.learning.data.image_scale import IMAGE_KINDS
from tier_local.learning.data.layout import Header, Layout
from tier_local.learning.kinds.base import DraftRequest
from tier_local.learning.kinds.fields import TARGET_ROLES

_KEY = re.compile(r"(^|(?<!concept)[ _])id$", re.IGNORECASE)


def select_columns(
    header: Header, request: DraftRequest, inputs: Sequence[str] | None, targets: Sequence[str]
) -> dict[str, Any]:
    """Return a new task's `inputs`, `target` and any `event`, by the user's names or `DraftDefaults`.

    Raises:
        InvalidInputError: Columns are missing. The error names them all.
    """
    named, kind = request.columns, request.settings["data"]["kind"]
    errors, outcomes = InputErrors(), dict[str, str]()
    with errors.collect():
        outcomes["target"] = _find_target(header, named, targets)
    if get_tags(kind).has_censoring:
        with errors.collect():
            outcomes["event"] = _find_event(header, named.get("event", "event"))
    with errors.collect():
        chosen = _find_inputs(header, named, inputs, outcomes.values())
    # The layout finds the patients, also in DICOM files, but only once it has the other columns.
    if errors and kind not in IMAGE_KINDS and not (named.get("patient") or header.list_patient_columns()):
        with errors.collect():
            layouts = {request.files[0]: Layout({})}
            require_known_patients(layouts, one_row_per_person=request.one_row_per_person)
    errors.raise_if_any()
    if inputs is None:
        chosen = [column for name in chosen for column in _expand_vector(header, name)]
    return {"inputs": chosen, **outcomes}


def _find_inputs(
    header: Header, named: Mapping[str, str], defaults: Sequence[str] | None, outcomes: Iterable[str]
) -> list[str]:
    if "inputs" in named:
        return [name.strip() for name in named["inputs"].split(",")]
    if defaults is None:
        roles = {*outcomes, *(header.find([name]) for name in named.values())}
        roles.update(() if "patient" in named else header.list_patient_columns()[:1])
        return [name for name in header.names if name not in roles]
    if (column := header.find(defaults)) is None and defaults:
        raise InvalidInputError(
            f"there is no column {' or '.join(defaults)} to read; name it with --column inputs=NAME"
        )
    return [column] if column else []


def _find_target(header: Header, named: Mapping[str, str], targets: Sequence[str]) -> str:
    if len(given := [named[role] for role in TARGET_ROLES if role in named]) > 1:
        raise InvalidInputError("name the column to predict once: as the target or as the label")
    if (target := header.find(given or targets)) is None:
        wanted = " or ".join(given or targets)
        raise InvalidInputError(f"there is no column {wanted} to predict; name it with --column target=NAME")
    if reason := explain_identifier_name(target):
        raise InvalidInputError(
            f"the target {target!r} identifies people ({reason}); if it does not, rename it"
        )
    return target


def _find_event(header: Header, name: str) -> str:
    if (column := header.find([name])) is None:
        raise InvalidInputError(
            f"there is no column {name} that tells events from censoring; name it with --column event=NAME"
        )
    return column


def explain_names(header: Header, inputs: Sequence[str], chosen: set[str]) -> dict[str, str]:
    """Return the inputs that are named like identifiers, which a chosen key such as `ward_id` is not."""
    keys = {*header.list_patient_columns(), *filter(_KEY.search, inputs)} - chosen
    reasons = {
        name: explain_identifier_name(name) or ("named like an identifier" if name in keys else None)
        for name in inputs
    }
    return {name: reason for name, reason in reasons.items() if reason}


def _expand_vector(header: Header, name: str) -> list[str]:
    """Return one column for each element if the column holds lists of numbers of one length."""
    cells = [parse_cell(row.get(name)) for row in header.rows]
    lengths = {len(cell) if isinstance(cell, list) else 0 for cell in cells if cell is not None}
    return (
        [f"{name}.{index}" for index in range(max(lengths))]
        if len(lengths) == 1 and 0 not in lengths
        else [name]
    )
