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
_OMOP_UNITS = {
    "8840": "mg/dL",
    "8751": "mg/L",
    "8713": "g/dL",
    "8636": "g/L",
    "8837": "ug/dL",
    "8842": "ng/mL",
    "8845": "pg/mL",
    "8725": "ng/L",
    "8753": "mmol/L",
    "8749": "umol/L",
    "9557": "meq/L",
    "8645": "U/L",
    "8848": "10*3/uL",
    "9444": "10*9/L",
    "8815": "10*6/uL",
    "8554": "%",
    "8876": "mm[Hg]",
    "8541": "/min",
    "586323": "Cel",
    "9289": "degF",
    "9529": "kg",
    "8739": "lb",
    "8504": "g",
    "8576": "mg",
    "8582": "cm",
    "9330": "in",
    "9327": "in",
    "9531": "kg/m2",
    "8587": "mL",
    "8519": "L",
    "8795": "mL/min",
    "8555": "s",
    "8505": "h",
    "8512": "d",
}
"""The units of OMOP's most common `unit_concept_id`s."""
_EQUAL_UNITS = {
    "cel": "°c|c|degc|celsius",
    "degf": "°f|f|fahrenheit",
    "/min": "bpm|(1|beats|breaths)/min",
    "10*9/l": r"x?10[*^e]?(9/l|3/ul)|k/ul",
    "10*12/l": r"x?10[*^e]?(12/l|6/ul)",
    "ug/l": "ng/ml",
    "ng/l": "pg/ml",
    "u/l": "iu/l",
    "%": "percent",
    "lb": "lbs|lb/av",
    "in": "inch(es)?|in/(i|us)",
    "s": "sec(onds?)?",
    "h": "hours?",
    "d": "days?",
}


def normalize_unit(text: str) -> str:
    """Return the form in which units are compared, so that `µmol/L` is `umol/l`, and `mm[Hg]` is `mmHg`."""
    plain = unicodedata.normalize("NFKC", text).casefold().replace("μ", "u").replace("mcg", "ug")
    plain = re.sub(r"[\s\[\]]", "", plain).replace("_", "/")
    return next((unit for unit, others in _EQUAL_UNITS.items() if re.fullmatch(others, plain)), plain)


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

    A concept's id is returned only if its unit is unknown, and the file has no written one.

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
                    unit = _OMOP_UNITS.get(unit, unit) if source.casefold().endswith("concept_id") else unit
                    units.setdefault(normalize_unit(unit), unit)
                    quantities.update([] if value in ("0", "1") else [role])
    result: dict[str, str] = {}
    for (role, source), units in found.items():
        is_known = role in result and not result[role].isdecimal()
        if is_known or not _are_units(source, units.values(), is_flag=role not in quantities):
            continue
        if len(units) > 1 and role in result:
            # They are spellings of the concept's unit.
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
