"""A site's part of a statistics job: counts of its records that describe no small group of patients."""

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice

from contracts.api.statistics import MAX_FEATURES, DatasetStatistics
from contracts.task.privacy import DifferentialPrivacy
from tier_local.learning.data.records import Record, group_by_unit
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.training.error_boundary import ErrorBoundary
from tier_local.learning.training.task_model import AnyExample
from tier_local.privacy.noise import sample_gaussian, sample_patients
from tier_local.site.policy.budgets import round_down_count
from tier_local.site.records import Excluded, Selection

BinNames = Mapping[str, Sequence[str]]
"""The names of each feature's bins."""


@dataclass(frozen=True)
class BinnedRecord:
    """A record with all that is counted about it, so that counting runs none of the kind's code.

    Attributes:
        record: The record.
        is_heldout: Whether it is a held-out one.
        bins: The name of its bin, by feature.
        is_test: Whether it is a test record.
    """

    record: Record
    is_heldout: bool
    bins: Mapping[str, str]
    is_test: bool = False


def bin_records(kind: AnyKind, selection: Selection, boundary: ErrorBoundary) -> list[BinnedRecord]:
    """Assign every record to its bins, and leave out those for which the kind fails."""
    names = kind.list_bins()

    def assign(example: AnyExample) -> dict[str, str]:
        indices = zip(names, kind.assign_bins(example), strict=True)
        return {feature: names[feature][index] for feature, index in indices}

    return [
        BinnedRecord(record, part is selection.heldout, bins, part is selection.test)
        for part in selection.parts
        for record, example in zip(part.records, part.examples, strict=True)
        if (bins := boundary.attempt("counting", partial(assign, example))) is not None
    ]


def compute_statistics(
    bins: BinNames,
    strata: Sequence[str],
    binned: Sequence[BinnedRecord],
    excluded: Excluded,
    min_cell_size: int,
) -> DatasetStatistics:
    """Count a site's usable records by label and by each feature's bins.

    All counts are rounded, or a suppressed cell could be derived from the total and the other cells. There
    are no means or extremes, which a single record can dominate.

    Args:
        bins: The kind's bins, which follow from the task alone.
        strata: The names of the task's labels or strata.
        binned: The records of all parts of the data set.
        excluded: What they leave out.
        min_cell_size: A cell with fewer patients is reported as 0.
    """

    def count(cell: Sequence[Record]) -> int:
        by_patient = sorted(Counter(record.patient or index for index, record in enumerate(cell)).values())
        if len(by_patient) < min_cell_size:
            return 0
        # Top-coding: otherwise one patient's many records would show through the rounding.
        limit = by_patient[-min_cell_size]
        return round_down_count(sum(min(each, limit) for each in by_patient), min_cell_size)

    patients = round_down_count(len({each.record.patient for each in binned} - {None}), min_cell_size)
    left_out = {
        "rejected": round_down_count(excluded.rejected.records, min_cell_size),
        "withdrawn": count(excluded.withdrawn),
        "unusable": count(excluded.unusable),
    }
    return _count_cells(bins, strata, binned, lambda cell, _: count(cell)).model_copy(
        update={"patients": patients, "excluded": left_out, "max_rounding_error": min_cell_size - 1}
    )


def compute_private_statistics(
    bins: BinNames,
    strata: Sequence[str],
    binned: Sequence[BinnedRecord],
    excluded: Excluded,
    settings: DifferentialPrivacy,
    event: str | None = None,
) -> DatasetStatistics:
    """Count like `compute_statistics`, but one random record of each patient, and with Gaussian noise.

    In a task without labels, the feature `event` is the outcome, and gets their share of the budget.
    """
    patients = group_by_unit([each.record for each in binned], settings.unit)
    sample = [binned[index] for (index,) in sample_patients(patients, 1.0, 1)]
    main_std, feature_std = settings.compute_statistics_stds(min(len(bins), MAX_FEATURES))
    outcomes = (None, event if len(strata) == 1 else None)

    def add_noise(count: int, feature: str | None = None) -> int:
        std = main_std if feature in outcomes else feature_std
        return max(0, round(count + float(sample_gaussian(1, std)[0])))

    # A patient without a usable record is in none of those counts, and in one of these.
    included, unusable, withdrawn = (
        {each.get_unit_id(settings.unit) for each in records}
        for records in ([each.record for each in sample], excluded.unusable, excluded.withdrawn)
    )
    left_out = {
        "rejected": add_noise(excluded.rejected.patients),
        "withdrawn": add_noise(len(withdrawn - unusable - included)),
        "unusable": add_noise(len(unusable - included)),
    }
    counts = _count_cells(bins, strata, sample, lambda cell, feature: add_noise(len(cell), feature))
    return counts.model_copy(
        update={"patients": counts.records if settings.unit == "patient" else 0, "excluded": left_out}
    )


def _count_cells(
    bins: BinNames,
    strata: Sequence[str],
    binned: Sequence[BinnedRecord],
    count: Callable[[Sequence[Record], str | None], int],
) -> DatasetStatistics:
    cells: defaultdict[tuple[str | None, str], list[Record]] = defaultdict(list)
    for each in binned:
        for cell in ((None, strata[each.record.stratum]), *each.bins.items()):
            cells[cell].append(each.record)
    return DatasetStatistics(
        sites=1,
        records=count([each.record for each in binned], None),
        heldout_records=count([each.record for each in binned if each.is_heldout], None),
        test_records=count([each.record for each in binned if each.is_test], None),
        patients=0,
        labels={name: count(cells[None, name], None) for name in strata if len(strata) > 1},
        features={
            feature: {name: count(cells[feature, name], feature) for name in bins[feature]}
            for feature in islice(bins, MAX_FEATURES)
        },
    )
