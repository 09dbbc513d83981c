"""The subgroups of patients for which a validation reports its metrics."""

import math
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from contextlib import suppress

from contracts.task.data import Data
from tier_local.learning.data.cells import parse_category, parse_number
from tier_local.learning.data.records import InvalidRecordError, Record


def list_subgroups(data: Data) -> Mapping[str, Sequence[str]]:
    """Return the names of each subgroup column's groups. They depend on no record."""
    return data.list_subgroups()


def assign_subgroups(data: Data, record: Record) -> Mapping[str, str]:
    """Return a record's group by column, except where its value is missing or unknown. Never raises."""
    groups = list_subgroups(data)
    if not data.subgroups:
        return {name: each[record.stratum] for name, each in groups.items() if record.stratum < len(each)}
    cells, assigned = {**(record.subgroup_fields or {}), **(record.fields or {})}, {}
    for name, names in groups.items():
        with suppress(InvalidRecordError):
            cell = cells.get(name)
            if cuts := data.subgroups[name].cuts:
                if not math.isnan(number := parse_number(name, cell)):
                    assigned[name] = names[bisect_right(cuts, number)]
            elif (text := parse_category(name, cell, names)) in names:
                assigned[name] = text
    return assigned
