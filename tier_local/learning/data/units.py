"""Columns that state the unit of another column's numbers, such as OMOP's `unit_concept_id`."""

import re
import unicodedata
from collections.abc import Collection, Mapping
from contextlib import suppress

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import parse_category
from tier_local.learning.data.layout import Header, get_nested
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile

_VALUE_NAME = re.compile(r"value_?(as_?number|num)?|(ord_)?num_value|(lab_?)?result(_?(value|num))?|wert")
_SHARED_COLUMNS = ("unit_concept_id", "unit_source_value", "valueuom", "uom", "unit", "units", "einheit")
"""The unit's column in tables with one value per row, the most reliable first."""
_WARD_COLUMNS = ("unit", "units", "einheit")
_UNIT = re.compile(
    r"%|°?[cfk]|deg.*|cel|[cm]m ?\[?(hg|h2o)\]?|kpa|bpm|lbs?|oz|in(ch(es)?)?|min|h(ours?)?|d(ays?)?"
    r"|(x? ?10[*^e]?[0-9]+|[kmcμunpfd]?(g|l|mol|m|eq|iu|u|s)|mcg|k|cells|beats|breaths|1?)(/.+)?"
)


def normalize_unit(text: str) -> str:
    """Return the form in which units are compared, so that `µmol/L` is `umol/l`, and `mm[Hg]` is `mmHg`."""
    plain = unicodedata.normalize("NFKC", text).casefold().replace("μ", "u").replace("mcg", "ug")
    return re.sub(r"[\s\[\]]", "", plain).replace("_", "/")


def is_unit(text: str) -> bool:
    """Return whether a text is a usual unit of measurement."""
    return bool(text and _UNIT.fullmatch(unicodedata.normalize("NFKC", text).casefold()))


def split_unit(text: str) -> tuple[str, str] | None:
    """Return the number and the unit of a text such as `5.4 mmol/L`; None for any other."""
    found = re.fullmatch(r"(-?[0-9][0-9.,]*+)\s*(\D.{0,20})", text)
    return (found[1], found[2]) if found and is_unit(found[2]) and found[2][0] != "/" else None


def find_units(
    file: RowFile, header: Header, columns: Mapping[str, str], *, are_readings: bool
) -> dict[str, str]:
    """Return the unit that a file states for each of these columns, which are given by role.

    Args:
        file: The data file. It is read only if it has a column of units.
        header: Its first rows.
        columns: The columns that the task reads.
        are_readings: Whether each row is one reading of a series.

    Raises:
        InvalidInputError: A column's numbers have several units.
    """
    is_alone = are_readings and len(columns) == 1
    sources = {role: _list_unit_columns(header, name, is_alone) for role, name in columns.items()}
    found = {(role, source): dict[str, str]() for role, own in sources.items() for source in own}
    quantities = set[str]()
    for row in file.rows() if found else ():
        for (role, source), units in found.items():
            with suppress(InvalidRecordError):
                value, unit = (
                    parse_category(role, get_nested(row.require_fields(), name))
                    for name in (columns[role], source)
                )
                # OMOP's concept 0 means that the unit is not mapped.
                if unit not in ("", "0") and re.match(r"[^\w\[]*[0-9]", value):
                    units.setdefault(normalize_unit(unit), unit)
                    quantities.update([] if value in ("0", "1") else [role])
    result: dict[str, str] = {}
    for (role, source), units in found.items():
        if role in result or not _are_units(source, units.values(), is_flag=role not in quantities):
            continue
        if len(units) > 1:
            raise InvalidInputError(
                f"{file.path}: the values of {columns[role]!r} have {len(units)} different units in "
                f"{source!r}; convert them to one unit, or select the rows of one measurement and unit"
            )
        (result[role],) = units.values()
    return result


def _are_units(column: str, values: Collection[str], *, is_flag: bool) -> bool:
    """Return whether a column that is named like one of units holds neither wards nor amounts."""
    name = column.casefold()
    if name.endswith("concept_id") or 2 * sum(is_unit(each) for each in values if each != "1") > len(values):
        return bool(values)
    # Numbers in `creatinine_unit` are codes of units, but not those in `alcohol_units` or `unit_cost`.
    are_amounts = not name.endswith(("unit", "uom", "einheit", "code")) and all(
        re.fullmatch("[0-9.,]+", each) for each in values
    )
    return bool(values) and not (is_flag or are_amounts or name in _WARD_COLUMNS)


def _list_unit_columns(header: Header, column: str, is_alone: bool) -> list[str]:
    stem = re.sub(r"[_ ]?value$", "", column, flags=re.IGNORECASE)
    if stem.endswith("."):
        # FHIR's Quantity.
        names = [f"{stem}code", f"{stem}unit"]
    else:
        endings = ("unit_concept_id", "unit", "units", "uom", "einheit")
        names = [f"{each}_{ending}" for each in (column, stem) for ending in endings] + [f"unit_{column}"]
        names += _SHARED_COLUMNS if is_alone or _VALUE_NAME.fullmatch(column.casefold()) else ()
    return [found for name in dict.fromkeys(names) if (found := header.find([name])) and found != column]
