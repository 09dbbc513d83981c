"""The offsets that replace a network's own error in the labels' frequencies by the pooled one."""

import numpy as np
import pytest

from contracts.task.label_correction import (
    MAX_OFFSET,
    LabelMix,
    StatedMix,
    compute_label_offsets,
    merge_mixes,
)
from contracts.task.proposal import (
    decode_proposal,
    get_proposal_format,
    iter_proposal_chunks,
    read_stated_mix,
)
from tests.support.task_specs import CORRECTED, task_spec

SPEC = task_spec(**CORRECTED)


def state(size, observed, predicted):
    mix = LabelMix(observed=(1 - observed, observed), predicted=(1 - predicted, predicted))
    return StatedMix(size, mix)


@pytest.mark.parametrize(("small", "large"), [(0.2, 0.02), (0.02, 0.2), (0.5, 0.1)])
def test_equally_weighted_gradients_vanish_at_the_pooled_frequency(small, large):
    risk = 0.3
    for _ in range(60):
        accepted = {"small": state(750, small, risk), "large": state(7500, large, risk)}
        errors = []
        for node, each in accepted.items():
            odds = np.array([1 - risk, risk]) * np.exp(compute_label_offsets(SPEC, accepted, node))
            errors.append(odds[1] / odds.sum() - each.mix.observed[1])
        risk -= np.mean(errors) / 2
    assert risk == pytest.approx((small + 10 * large) / 11, rel=0.05)


def test_a_difference_that_the_model_predicts_gets_no_offset():
    accepted = {"small": state(750, 0.2, 0.2), "large": state(7500, 0.02, 0.02)}
    assert compute_label_offsets(SPEC, accepted, "small") == pytest.approx((0, 0), abs=1e-9)


def test_networks_of_like_size_measure_nothing():
    accepted = {"a": state(1000, 0.2, 0.1), "b": state(1100, 0.02, 0.1)}
    assert compute_label_offsets(SPEC, accepted, "a") is compute_label_offsets(SPEC, {}, "a") is None


@pytest.mark.parametrize("node", ["silent", "absent"])
def test_a_network_without_a_mix_only_measures(node):
    accepted = {"silent": StatedMix(750, None), "large": state(7500, 0.02, 0.1)}
    assert compute_label_offsets(SPEC, accepted, node) == ()


def test_a_network_that_misses_a_round_or_a_measurement_keeps_its_mix():
    earlier = {"small": state(750, 0.2, 0.1), "large": state(7500, 0.02, 0.1), "other": state(9, 0.5, 0.5)}
    latest = {"small": StatedMix(750, None), "other": state(10, 0.1, 0.1)}
    assert merge_mixes(earlier, latest) == earlier | {"other": latest["other"]}


def test_a_liar_cannot_make_an_offset_exceed_the_limit():
    accepted = {"honest": state(750, 0.2, 0.2), "liar": state(2**32, 1, 0)}
    assert min(compute_label_offsets(SPEC, accepted, "honest")) == -MAX_OFFSET


@pytest.mark.parametrize("mix", [None, state(1, 0.001, 0.25).mix])
def test_a_proposal_carries_the_mix(mix):
    adapter = {"a": np.ones((2, 3), np.float32)}
    file = b"".join(iter_proposal_chunks(SPEC, adapter, adapter, 750, mix))
    stated = read_stated_mix(file[: get_proposal_format(SPEC).header_bytes])
    assert stated.size == 750
    assert (stated.mix and stated.mix.observed) == (mix and pytest.approx(mix.observed, abs=1e-5))
    assert np.array_equal(decode_proposal(SPEC, adapter, file)["a"], adapter["a"])


def test_a_released_task_keeps_its_proposals_format():
    assert not task_spec(**CORRECTED | {"schema": "collegium.task/3"}).corrects_label_mix
