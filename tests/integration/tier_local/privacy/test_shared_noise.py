"""Shared noise: the sums that a server opens have the accounted noise once, whatever it or the sites do."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.support.kind_data import make_table
from tests.support.local_policies import with_privacy
from tests.support.simulated_network import TABLE, Change, SimulatedNetwork, intercept_requests, record_sums
from tests.support.workers import assert_close
from tier_local.common.errors import InvalidInputError, JobFailedError, SiteRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.training import dp_sgd
from tier_local.messages import Mask, Request, Train, Unmask
from tier_local.privacy.keys import Identity
from tier_local.site import secure_aggregation
from tier_local.site.policy.egress import PrivacyEvent, read_rows, select_events
from tier_local.site.settings import SiteFile

pytestmark = pytest.mark.usefixtures("no_memory_limit")
ROWS = [make_table(10 * size, size) for size in (1, 2, 4)]
SITES = FIRST, SECOND, LAST = [f"hospital-{number}" for number in (1, 2, 3)]
PINS = {name: Identity.for_simulation(name).fingerprint for name in SITES}
EVERYONE = {name: [each for each in SITES if each != name] for name in SITES}
WIDE = TABLE | {"data": TABLE["data"] | {"options": TABLE["data"]["options"] | {"hidden_sizes": [100, 100]}}}
"""With 10,000 values, a sum's variance is known within 1.4 %, and the gradients add under 1 % to it."""


def create(
    folder: Path, relies_on: Mapping[str, Sequence[str]], draft: dict[str, Any] | None = None, **training: Any
) -> SimulatedNetwork:
    training = {"gradient_averaging": True, "steps": 1} | training
    network = SimulatedNetwork(folder, ROWS, draft or with_privacy(WIDE), **training)
    for name, peers in relies_on.items():
        network.permit(name, peers=PINS, grant={"relies_on": peers})
    network.configure(min_sites=1, reply_timeout_seconds=600)
    return network


@pytest.fixture
def measure_noise(monkeypatch: pytest.MonkeyPatch) -> Callable[[SimulatedNetwork], float]:
    """Train, and return the variance of the last sum that the server opened, over the accounted one."""
    sums = record_sums(monkeypatch)

    def measure(network: SimulatedNetwork) -> float:
        network.train()
        privacy = network.spec.privacy
        assert privacy is not None
        values = np.concatenate([each.ravel() for each in sums[-1].values()], dtype=np.float64)
        return float(
            np.square(values / privacy.noise_multiplier / network.spec.training.max_grad_norm).mean()
        )

    return measure


@pytest.mark.parametrize(
    ("relies_on", "variance"),
    [
        (EVERYONE, 1),
        ({}, 3),
        ({FIRST: [SECOND, LAST]}, 2 + 1 / 3),
        (EVERYONE | {FIRST: [SECOND]}, 1 + 2 / 3),
    ],
    ids=["all", "nobody", "one-sided", "partly"],
)
def test_a_site_adds_a_share_only_if_it_relies_on_the_whole_cohort(
    tmp_path: Path, measure_noise: Any, relies_on: dict[str, list[str]], variance: float
) -> None:
    assert measure_noise(create(tmp_path, relies_on)) == pytest.approx(variance, rel=0.1)


@pytest.mark.parametrize("step", [Train, Mask])
@pytest.mark.parametrize("dropped", [SITES[2:], SITES[1:]], ids=["one", "all-others"])
def test_a_sum_has_all_of_the_noise_whoever_drops_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, measure_noise: Any, step: type, dropped: list[str]
) -> None:
    intercept_requests(monkeypatch, drop_out(dropped, step))
    assert measure_noise(network := create(tmp_path, EVERYONE)) == pytest.approx(1, rel=0.1)
    assert list(network.report.sites_left_out) == dropped


def drop_out(sites: Sequence[str], step: type, inner_round: int = 1) -> Change:
    def change(site: str, request: Request, _: Any) -> dict[str, Any] | None:
        is_due = isinstance(request, step) and request.inner_round.number == inner_round
        return None if site in sites and is_due else {}

    return change


@pytest.mark.parametrize("max_grad_norm", [1e-6, 1000])
def test_no_clip_norm_rounds_the_noise_away(tmp_path: Path, measure_noise: Any, max_grad_norm: float) -> None:
    network = create(tmp_path, EVERYONE, max_grad_norm=max_grad_norm)
    assert measure_noise(network) == pytest.approx(1, rel=0.1)


def test_threads_draw_the_same_amount_of_noise(tmp_path: Path, measure_noise: Any) -> None:
    (network := create(tmp_path, EVERYONE)).configure(threads_per_site=2)
    assert measure_noise(network) == pytest.approx(1, rel=0.1)


def test_a_server_gains_nothing_by_posing_as_a_peer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, measure_noise: Any
) -> None:
    def load_identity(site: SiteFile, _: Rule) -> Identity:
        return Identity(site.site, Identity.for_simulation("server" if site.site == LAST else site.site).key)

    monkeypatch.setattr(SiteFile, "load_identity", load_identity)
    # Both hospitals add all of it, and the impostor its share.
    assert measure_noise(network := create(tmp_path, EVERYONE)) == pytest.approx(2 + 1 / 3, rel=0.1)
    assert LAST in network.read_log(FIRST)


def test_no_sum_opens_unless_every_site_has_signed_its_cohort(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def omit_last(_site: str, request: Request, _: Any) -> dict[str, Any]:
        if not isinstance(request, Unmask):
            return {}
        return {"signatures": {name: each for name, each in request.signatures.items() if name != LAST}}

    intercept_requests(monkeypatch, omit_last)
    with pytest.raises(SiteRefusalError):
        (network := create(tmp_path, EVERYONE)).train()
    assert not any(network.list_egress(name, "gradient") for name in SITES)


def test_a_network_trains_like_one_hospital_with_all_its_patients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So each patient weighs the same at hospitals of any size, and DP-SGD's accountant applies."""
    for module in (dp_sgd, secure_aggregation):
        monkeypatch.setattr(module, "sample_gaussian", lambda count, _std: np.zeros(count))
    draft = with_privacy(TABLE, sample_rate=1, max_steps=3)
    shared = create(tmp_path / "shared", EVERYONE, draft, steps=3, adam_epsilon=0.1)
    pooled_rows = [[row for rows in ROWS for row in rows]]
    pooled = SimulatedNetwork(tmp_path / "pooled", pooled_rows, draft, steps=3, adam_epsilon=0.1)
    assert_close(shared.train(), pooled.train(), None, 1e-3)


def test_every_step_is_charged_and_a_spare_round_pays_for_repeated_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = create(tmp_path, EVERYONE, with_privacy(TABLE, max_steps=9), steps=3)
    assert network.spec.max_rounds == 2
    intercept_requests(monkeypatch, drop_out([LAST], Unmask, inner_round=2))
    with pytest.raises(JobFailedError):
        network.train()
    intercept_requests(monkeypatch, lambda *_: {})
    for round_number in (1, 2):
        network.train(round_number)
    charges = select_events(read_rows(network.hospitals[FIRST].state), PrivacyEvent)
    assert [each.count for each in charges] == [1] * 8
    sent = network.list_egress(FIRST, "gradient")
    assert len({each.charge for each in sent}) == 8
    assert len({each.payloads[0].digest for each in sent}) == 1, "the log tells noiseless gradients apart"
    with pytest.raises(SiteRefusalError) as refused:
        network.train(3)
    assert refused.value.rule is Rule.PRIVACY_BUDGET


def test_secure_aggregation_keeps_its_smallest_cohort(tmp_path: Path, measure_noise: Any) -> None:
    network = create(tmp_path, {}, secure_aggregation=True)
    for name, peers in EVERYONE.items():
        network.permit(name, peers=PINS, secure_aggregation={"min_sites": 3}, grant={"relies_on": peers})
    assert measure_noise(network) == pytest.approx(1, rel=0.1)
    network.configure(SITES[:2])
    with pytest.raises(InvalidInputError):
        network.train()
