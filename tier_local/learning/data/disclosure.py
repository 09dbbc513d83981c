"""The rule for everything that a draft copies from its data, which every network can read.

A text must be shared by `MIN_PATIENTS` patients. A number must rest on as many, none of whom dominates it.
This is statistical disclosure control (a threshold rule and top-coding), not differential privacy.

Rows that their author declares invented describe nobody. Each then stands for `MIN_PATIENTS` patients, so
that the same code, and a plugin's, may copy any of their values.
"""

import heapq
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from typing import Generic, TypeVar

from contracts.task.privacy import PrivacyUnit, find_delta_violation
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.identifiers import match_patterns

MIN_PATIENTS = 10
"""More than most households have, so that what one family shares is not copied either."""
_MAX_DOMINANCE = 3

_ValueT = TypeVar("_ValueT", bound=Hashable)


class Tally(Generic[_ValueT]):
    """Counts values by patient, so that nobody's many records can make a value look common."""

    def __init__(self, pairs: Iterable[tuple[_ValueT, Hashable]] = ()) -> None:
        self._records: defaultdict[_ValueT, Counter[Hashable]] = defaultdict(Counter)
        for value, patient in pairs:
            self.add(value, patient)

    def add(self, value: _ValueT, patient: Hashable) -> None:
        """Count one record."""
        self._records[value][patient] += 1

    def count_patients(self) -> Counter[_ValueT]:
        """Return the number of distinct patients with each value."""
        return Counter({value: len(records) for value, records in self._records.items()})

    def count_rows(self) -> Counter[_ValueT]:
        """Return the number of records with each value, as `sum_records` limits it."""
        return Counter({value: sum_records(records) for value, records in self._records.items()})

    def find_shared(self) -> set[_ValueT]:
        """Return the values that a draft may copy: enough patients have them, and they hold no identifier."""
        common = (value for value, records in self._records.items() if len(records) >= MIN_PATIENTS)
        return {value for value in common if not (isinstance(value, str) and match_patterns(value))}


def list_shared(values: Iterable[Iterable[str]]) -> list[str]:
    """Return, sorted, the texts that a draft may copy, given each patient's texts."""
    return sorted(Tally((text, patient) for patient, own in enumerate(values) for text in own).find_shared())


def find_shared_maximum(sizes: Iterable[float]) -> float:
    """Return the largest size that `MIN_PATIENTS` patients reach, given one each; 0 if there are too few."""
    largest = heapq.nlargest(MIN_PATIENTS, sizes)
    return largest[-1] if len(largest) == MIN_PATIENTS else 0


def find_contribution_limit(sizes: Iterable[float]) -> float:
    """Return the most that one patient may add to a sum, given each one's part; 0 if there are too few."""
    parts = sorted(sizes, reverse=True)
    if len(parts) < MIN_PATIENTS:
        return 0
    # Most parts must stay as they are. If nearly all became the limit, the sum would be one patient's value.
    return _MAX_DOMINANCE * parts[min(MIN_PATIENTS, len(parts) // 2) - 1]


def sum_records(records: Counter[Hashable]) -> int:
    """Add up each patient's records, within the contribution limit. Too few patients count once each."""
    limit = max(1, int(find_contribution_limit(records.values())))
    return sum(min(count, limit) for count in records.values())


def require_small_delta(delta: float | None, units: int, unit: PrivacyUnit) -> None:
    """Raise `InvalidInputError` if the user's δ is too large for a hospital with so many units."""
    if delta and (problem := find_delta_violation(delta, units, unit)):
        raise InvalidInputError(f"{problem}; lower --delta, or omit it")


def require_enough_patients(patients: int, rejected: Counter[str]) -> None:
    """Raise `InvalidInputError` for too few patients, with the most common reason for rejecting a record."""
    if patients < MIN_PATIENTS:
        reason = "".join(f"; most common reason: {each}" for each, _ in rejected.most_common(1))
        found = f"only {patients} patient(s) have a record that is" if patients else "no record is"
        remedy = ". If the rows are invented, pass --invented (in Python, invented=True)" if patients else ""
        raise InvalidInputError(
            f"{found} usable for training, but a draft needs {MIN_PATIENTS} patients{reason}{remedy}"
        )
