"""Comparison of two models' evaluation results, with confidence intervals."""

from collections.abc import Sequence
from typing import Literal, Self

from contracts.api.base import ResponseModel
from contracts.api.confidence_intervals import newcombe_interval
from contracts.api.models import AccuracyResponse, ResultsResponse

ComparisonBasis = Literal["same_test_set", "different_test_sets", "not_evaluated"]


class DifferenceResponse(ResponseModel):
    """Accuracy of model b minus accuracy of model a, with its 95% confidence interval.

    `stratum` is null for the whole test set. `is_significant` is true if the interval excludes 0.
    `is_significant_corrected` applies the Bonferroni correction for the number of strata.
    """

    stratum: str | None
    records: int
    accuracy_a: float
    accuracy_b: float
    difference: float
    difference_low: float
    difference_high: float
    is_significant: bool
    is_significant_corrected: bool


class ComparisonResponse(ResponseModel):
    """Results of two models. Differences are b minus a, and are given only for a shared test set.

    `overall` is null if either model has no accuracy. Losses are stored without their variance, so
    `loss_difference_nats` has no confidence interval.
    """

    basis: ComparisonBasis
    a: ResultsResponse | None
    b: ResultsResponse | None
    overall: DifferenceResponse | None = None
    strata: tuple[DifferenceResponse, ...] = ()
    loss_difference_nats: float | None = None

    @classmethod
    def between(cls, results_a: Sequence[ResultsResponse], results_b: Sequence[ResultsResponse]) -> Self:
        """Compare two models on the first test set in `results_a` that is also in `results_b`.

        Differences are b minus a: accuracy overall and per subset of the data (stratum, such as a specialty),
        with confidence intervals, and loss. Without a shared test set, the response holds only each model's
        first result, and `basis` says why.
        """
        pair = next(((a, b) for a in results_a for b in results_b if _have_one_test_set(a, b)), None)
        if pair is None:
            basis: ComparisonBasis = "different_test_sets" if results_a and results_b else "not_evaluated"
            return cls(basis=basis, a=next(iter(results_a), None), b=next(iter(results_b), None))
        a, b = pair
        in_b = {each.name: each for each in b.strata}
        strata = (_difference(each.name, each, in_b[each.name], len(in_b)) for each in a.strata if in_b)
        return cls(
            basis="same_test_set",
            a=a,
            b=b,
            overall=_difference(None, a, b, 1),
            strata=tuple(each for each in strata if each is not None),
            loss_difference_nats=b.loss_nats - a.loss_nats,
        )


def _have_one_test_set(a: ResultsResponse, b: ResultsResponse) -> bool:
    if (a.test_set_digest or a.name, a.records) != (b.test_set_digest or b.name, b.records):
        return False
    in_a, in_b = ({each.name: each.records for each in results.strata} for results in (a, b))
    return in_a == in_b or not (in_a and in_b)


def _difference(
    stratum: str | None, a: AccuracyResponse, b: AccuracyResponse, num_comparisons: int
) -> DifferenceResponse | None:
    if a.correct is None or b.correct is None:
        return None
    counts = (a.correct, a.records), (b.correct, b.records)
    (low, high), (wide_low, wide_high) = (
        newcombe_interval(*counts),
        newcombe_interval(*counts, num_comparisons),
    )
    return DifferenceResponse(
        stratum=stratum,
        records=a.records,
        accuracy_a=a.correct / a.records,
        accuracy_b=b.correct / b.records,
        difference=(b.correct - a.correct) / a.records,
        difference_low=low,
        difference_high=high,
        is_significant=not low <= 0 <= high,
        is_significant_corrected=not wide_low <= 0 <= wide_high,
    )
