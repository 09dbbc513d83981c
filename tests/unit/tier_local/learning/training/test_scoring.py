"""Stratified losses."""

import math

import numpy as np
import pytest

from tier_local.learning.training.scoring import MAX_LOSS_NATS, StratumSums, compute_training_weights


def sums(losses: list[float], records: list[int]) -> StratumSums:
    return StratumSums(
        loss_sums=np.array(losses, dtype=np.float64),
        record_counts=np.array(records, dtype=np.int64),
    )


def test_strata_have_equal_weight_whatever_their_size() -> None:
    # 100 records of loss 1 and 2 of loss 3: the mean over records would be near 1.
    assert sums([100.0, 6.0], [100, 2]).loss_nats(1) == 2.0


def test_strata_with_too_few_records_in_the_whole_network_are_left_out() -> None:
    one, other = sums([2.0, 9.0, 5.0], [1, 1, 0]), sums([4.0, 0.0, 0.0], [1, 0, 0])
    total = StratumSums.total([one, other])
    assert total.loss_nats(2) == 3.0
    assert total.count_strata(2) == 1
    assert total.records == 3


def test_losses_are_clipped_and_a_non_finite_one_counts_as_the_clip_value() -> None:
    losses = np.array([1.0, 1e30, np.nan, np.inf, -np.inf])
    found = StratumSums.from_losses(losses, np.arange(5), np.zeros(5, dtype=np.bool_), 5)
    assert found.loss_sums.tolist() == [1.0, *[MAX_LOSS_NATS] * 4]


def test_pooled_records_hide_their_strata_and_five_weigh_as_one_stratum() -> None:
    strata = np.array([0] * 30 + list(range(1, 11)))
    found = StratumSums.from_losses(np.where(strata == 0, 1.0, 4.0), strata, strata > 0, 11)
    assert (found.record_counts.tolist(), found.pooled_records) == ([30] + [0] * 10, 10)
    assert found.loss_nats(2) == (1 + 4 + 4) / 3
    assert StratumSums.total([found, found]).records == 80


def test_no_stratum_or_a_nan_gives_nan() -> None:
    assert math.isnan(sums([0.0], [0]).loss_nats(1))
    assert math.isnan(sums([math.nan, 1.0], [1, 1]).loss_nats(1))


def test_training_weights_match_the_vote() -> None:
    strata = np.repeat([0, 1, 2], [99, 10, 1])
    totals = np.bincount(strata) * compute_training_weights(strata, "equal")
    assert totals == pytest.approx([50, 50, 10])
    assert compute_training_weights(strata, "examples").tolist() == [1, 1, 1]
    assert sums([100.0, 6.0], [100, 2]).loss_nats(1, "equal") == 2
    assert sums([100.0, 6.0], [100, 2]).loss_nats(1, "examples") == 106 / 102
