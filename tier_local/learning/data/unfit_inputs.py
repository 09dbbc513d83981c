"""Detection of the columns that a model should not read: those that give away the outcome or the hospital.

Shapes: N patients, G groups of patients with the same value.
"""

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from contracts.task.data import ModuleData
from tier_local.learning.data.cells import parse_event
from tier_local.learning.data.disclosure import MIN_PATIENTS
from tier_local.learning.data.identifier_columns import split_words

_SITE_NAME = re.compile(
    r"((care|study|trial)_?)?(hosp(ital)?|site|cent(er|re)|clinic|institution|facility|klinik|zentrum)"
    r"_?(id|no|nr|num|number|code|key|name)?|country"
)
_LATE_NAME = re.compile(
    r"discharge|death|follow_?up|length_?of_?stay|(^|_)(died|dead|los|outcome|expired?)(_|$)"
    r"|^(time|duration|time_to_event|(fu|os|pfs|dfs|surv(ival)?)_?(time|days|months|years))$"
)
_PART = re.compile(
    r"train(ing)?|test(ing)?|val(id(ation)?)?|dev(elopment)?|h[oe]ld.?out|external", re.IGNORECASE
)
_FEW_GROUPS, _MAX_GROUPS = 6, 20
_DECISIVE, _DOUBTFUL = 0.99, 0.95
"""Limits of one column's AUROC or rank correlation."""
_MAX_EXCEPTIONS = 0.02
_MAX_CHANCE = 1e-6


@dataclass(frozen=True)
class Objection:
    """A reason against an input, and whether it suffices to leave the column out."""

    reason: str
    is_decisive: bool = True


def is_site_name(column: str) -> bool:
    """Return whether a column is named like a hospital's identifier or country."""
    return bool(_SITE_NAME.fullmatch(split_words(column)))


def find_unfit_inputs(
    data: ModuleData, rows: Sequence[Mapping[str, Any]], sites: Sequence[object]
) -> dict[str, Objection]:
    """Return the strongest objection to each input that the dictionary describes.

    Args:
        data: The draft's `data` section.
        rows: One converted record of each patient.
        sites: The hospital of each row; empty if it is unknown.
    """
    outcomes, found = _Outcomes(data, rows), {}
    for name in (each for each in data.inputs if each in data.dictionary):
        cells = [row[name] for row in rows]
        objections = list(outcomes.find_leaks(name, cells))
        if data.dictionary[name].type == "string":
            objections += _find_study_design(list(map(str, cells)), sites)
        if objections:
            found[name] = max(objections, key=lambda each: each.is_decisive)
    return found


def _find_study_design(texts: Sequence[str], sites: Sequence[object]) -> Iterator[Objection]:
    if len(distinct := set(texts)) == 1:
        yield Objection("the same for all patients")
    elif all(map(_PART.fullmatch, distinct)):
        yield Objection("divides the data into training and test parts")
    elif 2 < len(set(sites)) <= len(sites) / 2 and len(set(zip(sites, texts, strict=True))) == len(
        set(sites)
    ):
        yield Objection("the same for all patients of a hospital")


class _Outcomes:
    """A sample's labels or events, and its numeric target; NaN where they are missing."""

    def __init__(self, data: ModuleData, rows: Sequence[Mapping[str, Any]]) -> None:
        targets, labels = [row[data.target] for row in rows], data.labels or ()
        self._target_N = _to_numbers(targets)
        self._events = [
            _to_numbers([each == label if each in labels else None for each in targets])
            for label in (labels[1:] if len(labels) == 2 else labels[:_MAX_GROUPS])
        ]
        if data.event:
            self._events = [np.array([parse_event(data.event, row[data.event]) for row in rows])]
        self._has_censoring = bool(data.event)

    def find_leaks(self, name: str, cells: Sequence[Any]) -> Iterator[Objection]:
        numbers_N, is_late = _to_numbers(cells), bool(_LATE_NAME.search(split_words(name)))
        missing_N = np.array([cell is None for cell in cells], np.int64)
        groups_N = np.unique(list(map(str, cells)), return_inverse=True)[1]
        if groups_N.max() >= _MAX_GROUPS and not np.isnan(numbers_N).all():
            # Such as a number of days that is 0 for all who died.
            groups_N = (groups_N == np.bincount(groups_N).argmax()).astype(np.int64)
        # One of many labels can have a sign of its own.
        is_binary = len(self._events) == 1
        if any(_is_separated(missing_N, each_N) for each_N in self._events):
            yield Objection("gives the outcome away by being missing", is_binary)
        if any(separated := [_is_separated(groups_N, each_N) for each_N in self._events]):
            yield Objection("gives the outcome away", all(separated))
        if (
            auroc := max((_compute_auroc(numbers_N, each_N) for each_N in self._events), default=0)
        ) >= _DOUBTFUL:
            # A measurement can be that good, but a count of days is rather the outcome itself.
            is_count = is_late or not np.nansum(numbers_N % 1)
            yield Objection(
                "alone predicts the outcome almost perfectly", is_binary and is_count and auroc >= _DECISIVE
            )
        yield from self._find_copies(numbers_N, groups_N)
        if is_late:
            yield Objection("named like something that is known only after the outcome", False)

    def _find_copies(
        self, numbers_N: NDArray[np.float64], groups_N: NDArray[np.int64]
    ) -> Iterator[Objection]:
        correlation = _correlate_ranks(numbers_N, self._target_N)
        if self._has_censoring:
            parts = (self._events[0] == event for event in (0, 1))
            correlation = max(
                correlation, *(_correlate_ranks(numbers_N[at], self._target_N[at]) for at in parts)
            )
            is_equal_N = (numbers_N == self._target_N) & (groups_N == 0 if groups_N.max() == 1 else False)
            if correlation >= _DOUBTFUL or (is_equal_N.mean() > 0.25 and len(set(numbers_N[is_equal_N])) > 5):
                yield Objection("a second time of follow-up")
            elif correlation >= 0.8:
                yield Objection("may be a second time of follow-up", False)
        elif correlation >= _DOUBTFUL:
            yield Objection("almost a copy of the target", correlation >= _DECISIVE)
        if groups_N.max() == 1 and _compute_auroc(self._target_N, groups_N.astype(np.float64)) >= _DECISIVE:
            yield Objection("may be derived from the target", self._has_censoring)


def _is_separated(groups_N: NDArray[np.int64], events_N: NDArray[np.float64]) -> bool:
    """Return whether some values imply the rarer outcome, or rule it out for most patients."""
    groups_N, events_N = groups_N[~np.isnan(events_N)], events_N[~np.isnan(events_N)]
    if not MIN_PATIENTS <= events_N.sum() <= len(events_N) - MIN_PATIENTS:
        return False
    events_N = events_N if events_N.mean() <= 0.5 else 1 - events_N
    sizes_G, events_G, prevalence = np.bincount(groups_N), np.bincount(groups_N, events_N), events_N.mean()
    # Among many small groups, some are pure by chance.
    is_telling_G = ((1 - prevalence) ** sizes_G < 0.05) | (len(sizes_G) <= _FEW_GROUPS)
    implies_G = (events_G >= (1 - _MAX_EXCEPTIONS) * sizes_G) & (prevalence**sizes_G < 0.001)
    excludes_G = (events_G <= _MAX_EXCEPTIONS * prevalence * sizes_G) & is_telling_G
    implied, excluded = sizes_G[implies_G].sum(), sizes_G[excludes_G].sum()
    return bool(
        (implied >= events_N.sum() / 4 and prevalence**implied < _MAX_CHANCE)
        or (excluded >= 0.7 * (1 - events_N).sum() and (1 - prevalence) ** excluded < _MAX_CHANCE)
    )


def _compute_auroc(numbers_N: NDArray[np.float64], events_N: NDArray[np.float64]) -> float:
    """Return the AUROC in the better direction; 0 for too few patients."""
    is_known_N = ~np.isnan(numbers_N + events_N)
    is_event_N = events_N[is_known_N] == 1
    if min(events := is_event_N.sum(), others := (~is_event_N).sum()) < MIN_PATIENTS:
        return 0
    auroc = float((_rank(numbers_N[is_known_N])[is_event_N].mean() - (events + 1) / 2) / others)
    return max(auroc, 1 - auroc)


def _correlate_ranks(first_N: NDArray[np.float64], second_N: NDArray[np.float64]) -> float:
    """Return the magnitude of Spearman's correlation; 0 for too few patients or a constant."""
    is_known_N = ~np.isnan(first_N + second_N)
    ranks = [_rank(each_N[is_known_N]) for each_N in (first_N, second_N)]
    if is_known_N.sum() < 2 * MIN_PATIENTS or not all(map(np.ptp, ranks)):
        return 0
    return abs(float(np.corrcoef(ranks[0], ranks[1])[0, 1]))


def _rank(values_N: NDArray[np.float64]) -> NDArray[np.float64]:
    _, groups_N, sizes_G = np.unique(values_N, return_inverse=True, return_counts=True)
    return np.asarray(sizes_G.cumsum() - (sizes_G - 1) / 2)[groups_N]


def _to_numbers(cells: Sequence[Any]) -> NDArray[np.float64]:
    return np.array([cell if isinstance(cell, int | float) else math.nan for cell in cells], np.float64)
