"""A network that states its mix of labels: what the hospitals send, and what it costs them."""

import math

import numpy as np
import pytest

from tests.support.local_policies import with_privacy
from tests.support.simulated_network import TABLE, SimulatedNetwork, intercept_requests
from tier_local.common.errors import InnerRoundError
from tier_local.messages import MeasureLabels
from tier_local.site import mechanisms
from tier_local.site.policy.egress import PrivacyEvent, read_rows, select_events

pytestmark = pytest.mark.usefixtures("no_memory_limit")
PLAIN = TABLE | {
    "data": TABLE["data"] | {"stratum_weights": "examples"},
    "training": TABLE["training"] | {"averages_label_shares": False},
    "aggregation": {"rule": "weighted_mean"},
}
PRIVATE = with_privacy(
    PLAIN, unit="patient", noise_multiplier=2.0, label_noise_multiplier=2.0, sample_rate=0.5, max_steps=30
)
PRIVATE |= {key: PLAIN[key] for key in ("training", "aggregation")}


def make_network(folder, draft, **training):
    rows = [
        [
            {"patient": f"{at:032x}", "fields": {"age": 60 + at / 100, "label": "no" if at % each else "yes"}}
            for at in range(count)
        ]
        for count, each in ((100, 2), (300, 10))
    ]
    return SimulatedNetwork(folder, rows, draft, **training)


def count_charged_steps(network):
    return sum(
        each.count for each in select_events(read_rows(network.hospitals["hospital-1"].state), PrivacyEvent)
    )


@pytest.mark.parametrize("draft", [PLAIN, PRIVATE], ids=["plain", "private"])
def test_a_network_states_its_patients_mix_and_trains_with_offsets(tmp_path, draft):
    network, biases = make_network(tmp_path, draft), []
    for offset in (-2, 2):
        trained = network.train(2 + (offset < 0), label_offsets=(offset, -offset))
        biases += [each[1] - each[0] for name, each in trained.items() if name.endswith("bias")]
    mix = network.report.label_mix
    assert (mix.observed[1], mix.predicted[1]) == pytest.approx((0.2, 0.5), abs=0.06)
    assert biases[1] > biases[0] + 0.5


@pytest.mark.parametrize("shares_noise", [False, True])
def test_measuring_replaces_a_step_so_the_budget_lasts(tmp_path, shares_noise):
    network, charged = make_network(tmp_path, PRIVATE, gradient_averaging=shares_noise), []
    for number in range(1, network.spec.max_rounds + 1):
        network.train(number, label_offsets=())
        charged.append(count_charged_steps(network))
        assert (network.report.label_mix is None) == (number == network.spec.max_rounds)
    assert set(np.diff([0, *charged])) == {10}


def test_a_repeated_round_takes_no_step_from_the_last_one(tmp_path):
    network = make_network(tmp_path, PRIVATE)
    for number in (1, 1, 2, 3):
        network.train(number, label_offsets=())
    assert count_charged_steps(network) == 30


def test_the_predictions_have_the_sample_and_the_noise_of_a_step(tmp_path, monkeypatch):
    network, rates = make_network(tmp_path, PRIVATE), []

    def sample_ten(patients, rate, max_records):
        rates.append((rate, max_records))
        return patients[:10]

    monkeypatch.setattr(mechanisms, "sample_patients", sample_ten)
    monkeypatch.setattr(mechanisms, "sample_gaussian", lambda _, std: np.array([-std, std]))
    network.train(label_offsets=())
    assert set(rates) == {(0.5, 1)}
    assert network.report.label_mix.predicted == pytest.approx((0.3, 0.7), abs=0.02)


def test_a_failure_to_measure_keeps_the_trained_adapter(tmp_path, monkeypatch):
    network = make_network(tmp_path, PLAIN)
    intercept_requests(
        monkeypatch,
        lambda site, request, _: None if isinstance(request, MeasureLabels) and site == "hospital-1" else {},
    )
    network.train(label_offsets=())
    assert (network.report.sites, network.report.label_mix) == (2, None)


@pytest.mark.parametrize(("draft", "offsets"), [(PLAIN, (0, 0, math.log(2))), (TABLE, ())])
def test_a_site_refuses_offsets_that_do_not_fit_the_task(tmp_path, draft, offsets):
    with pytest.raises(InnerRoundError, match="offsets do not fit"):
        make_network(tmp_path, draft).train(label_offsets=offsets)
