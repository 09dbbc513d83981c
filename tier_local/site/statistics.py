"""A site's part of a statistics job: counts of its records that describe no small group of patients."""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import islice

from contracts.api.statistics import MAX_FEATURES, DatasetStatistics
from contracts.task.privacy import DifferentialPrivacy
from tier_local.data.records import Record, group_by_unit
from tier_local.kinds.base import AnyKind
from tier_local.privacy.noise import sample_gaussian, sample_patients
from tier_local.site.policy.budgets import round_down_count
from tier_local.site.records import Selection
from tier_local.training.error_boundary import ErrorBoundary
from tier_local.training.task_model import AnyExample


def select_countable(kind: AnyKind, selection: Selection, boundary: ErrorBoundary) -> Selection:
    """Leave out the records for which the kind fails to assign bins."""
    bins = kind.list_bins()

    def is_countable(example: AnyExample) -> bool:
        return boundary.attempt("counting", partial(_find_cells, kind, bins, example)) is not None

    training, heldout, test = (
        part.filter(list(map(is_countable, part.examples))) for part in selection.parts
    )
    return Selection(training, heldout, test=test)


def compute_statistics(
    kind: AnyKind, strata: Sequence[str], selection: Selection, min_cell_size: int
) -> DatasetStatistics:
    """Count a site's usable records by label and by each feature's bins.

    All counts are rounded, or a suppressed cell could be derived from the total and the other cells. There
    are no means or extremes, which a single record can dominate.

    Args:
        kind: Defines the bins, from the task alone.
        strata: The names of the task's labels or strata.
        selection: All parts of the data set.
        min_cell_size: A cell with fewer patients is reported as 0.
    """

    def count(cell: Sequence[Record]) -> int:
        by_patient = sorted(Counter(record.patient or index for index, record in enumerate(cell)).values())
        if len(by_patient) < min_cell_size:
            return 0
        # Top-coding: otherwise one patient's many records would show through the rounding.
        limit = by_patient[-min_cell_size]
        return round_down_count(sum(min(each, limit) for each in by_patient), min_cell_size)

    patients = round_down_count(len({record.patient for record in selection.records} - {None}), min_cell_size)
    return _count_cells(kind, strata, selection, count).model_copy(update={"patients": patients})


def compute_private_statistics(
    kind: AnyKind, strata: Sequence[str], selection: Selection, settings: DifferentialPrivacy
) -> DatasetStatistics:
    """Count like `compute_statistics`, but one random record of each patient, and with Gaussian noise."""
    records = selection.records
    chosen = {index for (index,) in sample_patients(group_by_unit(records, settings.unit), 1.0, 1)}
    is_chosen = (index in chosen for index in range(len(records)))
    # A record adds 1 to the total, to the held-out total, to its label, and to one bin of each feature.
    std = settings.statistics_noise_multiplier * math.sqrt(3 + min(len(kind.list_bins()), MAX_FEATURES))
    training, heldout, test = (
        part.filter(list(islice(is_chosen, len(part.records)))) for part in selection.parts
    )
    sample = Selection(training, heldout, test=test)
    counts = _count_cells(
        kind, strata, sample, lambda cell: max(0, round(len(cell) + sample_gaussian(1, std)[0]))
    )
    return counts.model_copy(update={"patients": counts.records if settings.unit == "patient" else 0})


def _find_cells(
    kind: AnyKind, bins: Mapping[str, Sequence[str]], example: AnyExample
) -> list[tuple[str, str]]:
    indices = zip(bins, kind.assign_bins(example), strict=True)
    return [(feature, bins[feature][index]) for feature, index in indices]


def _count_cells(
    kind: AnyKind, strata: Sequence[str], selection: Selection, count: Callable[[Sequence[Record]], int]
) -> DatasetStatistics:
    records, bins = selection.records, kind.list_bins()
    cells: defaultdict[tuple[str | None, str], list[Record]] = defaultdict(list)
    examples = (example for part in selection.parts for example in part.examples)
    for record, example in zip(records, examples, strict=True):
        cells[None, strata[example.stratum]].append(record)
        for cell in _find_cells(kind, bins, example):
            cells[cell].append(record)
    return DatasetStatistics(
        sites=1,
        records=count(records),
        heldout_records=count(selection.heldout.records),
        patients=0,
        labels={name: count(cells[None, name]) for name in strata if len(strata) > 1},
        features={
            feature: {name: count(cells[feature, name]) for name in bins[feature]}
            for feature in islice(bins, MAX_FEATURES)
        },
    )
