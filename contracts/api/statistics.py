"""Schemas for the counts that show, before any training, whether the hospitals have data for a task."""

from collections import Counter
from collections.abc import Sequence
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from contracts.api.base import ResponseModel, StrictInteger

MAX_FEATURES = 200
"""Statistics cover a task's first features only."""
Exclusion = Literal["rejected", "withdrawn", "unusable"]
"""Registration left the row out, the patient withdrew consent, or the record does not fit the task."""

_Count = Annotated[StrictInteger, Field(ge=0, lt=1 << 40)]
_Text = Annotated[str, Field(min_length=1, max_length=300, pattern=r"^[^\x00]*$")]
_Histogram = Annotated[
    dict[_Text, _Count], Field(max_length=1000, json_schema_extra={"additionalProperties": False})
]


class DatasetStatistics(BaseModel):
    """Counts of the usable records at one or more hospitals.

    Each hospital rounds down to a multiple of its minimum cell size, and reports 0 for fewer patients than
    that. `records` includes `heldout_records` and `test_records`, but not the `excluded` ones. `patients`
    counts only where records name their patient. `features` has the records in each bin of each feature.
    `max_rounding_error` is the most that rounding can have taken from a count.

    With differential privacy, a hospital instead counts one record per patient, and adds noise. `excluded`
    then counts the patients who have no usable record.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    sites: _Count
    records: _Count
    heldout_records: _Count
    test_records: _Count = 0
    excluded: dict[Exclusion, _Count] = {}
    max_rounding_error: _Count = 0
    patients: _Count
    labels: _Histogram
    features: Annotated[
        dict[_Text, _Histogram],
        Field(max_length=MAX_FEATURES, json_schema_extra={"additionalProperties": False}),
    ]

    @classmethod
    def total(cls, parts: Sequence["DatasetStatistics"]) -> "DatasetStatistics":
        """Add up the counts of several hospitals or networks. The sum may exceed the limits of a report."""
        excluded, labels, features = Counter[Exclusion](), Counter[str](), dict[str, Counter[str]]()
        for part in parts:
            excluded.update(part.excluded)
            labels.update(part.labels)
            for name, counts in part.features.items():
                features.setdefault(name, Counter()).update(counts)
        return cls.model_construct(
            sites=sum(part.sites for part in parts),
            records=sum(part.records for part in parts),
            heldout_records=sum(part.heldout_records for part in parts),
            test_records=sum(part.test_records for part in parts),
            excluded=dict(excluded),
            max_rounding_error=sum(part.max_rounding_error for part in parts),
            patients=sum(part.patients for part in parts),
            labels=dict(labels),
            features={name: dict(counts) for name, counts in features.items()},
        )


class StatisticsResponse(ResponseModel):
    """A network's latest statistics for a task template. No other party can verify them."""

    node: str
    reported_unix_s: int
    statistics: DatasetStatistics
