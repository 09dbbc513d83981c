"""Secure aggregation gives the plain results, survives drop-outs, and refuses a malicious server."""

import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from contracts.digests import digest_chunks
from contracts.job import PARENT
from contracts.task import TaskSpec
from tests.support.kind_data import make_table
from tests.support.local_policies import policy_fields, with_privacy
from tests.support.local_world import make_world, write_records
from tests.support.simulated_network import TABLE, Change, SimulatedNetwork, intercept_requests
from tests.support.task_specs import changed
from tests.support.workers import assert_close
from tests.support.world_network import WorldNetwork
from tier_local.common.errors import InvalidInputError, JobFailedError, SiteRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.data.records import read_records_by_line
from tier_local.messages import (
    Evaluate,
    Mask,
    Request,
    Train,
    Unmask,
)
from tier_local.privacy.keys import Identity
from tier_local.privacy.masking import MaskingSession
from tier_local.server.sums import MaskedSum
from tier_local.site.policy import consent
from tier_local.site.policy.egress import UnmaskingEvent, read_rows
from tier_local.transfers import publish_chunks

pytestmark = pytest.mark.usefixtures("no_memory_limit")
ROWS = [make_table(20 * size, size) for size in (1, 2, 3, 5)]
SITES = VICTIM, SECOND, THIRD, LAST = [f"hospital-{number}" for number in (1, 2, 3, 4)]
PINS: dict[str, Any] = {
    "peers": {name: Identity.for_simulation(name).fingerprint for name in SITES},
    "secure_aggregation": {"min_sites": 3},
}


def create(
    folder: Path, *, is_masked: bool = True, draft: dict[str, Any] = TABLE, **training: Any
) -> SimulatedNetwork:
    network = SimulatedNetwork(folder, ROWS, draft, secure_aggregation=is_masked, **training)
    network.permit(**(PINS if is_masked else {}), share_gradients=True)
    network.configure(min_sites=3, reply_timeout_seconds=600)
    return network


@pytest.fixture
def network(tmp_path: Path) -> SimulatedNetwork:
    return create(tmp_path / "masked")


@pytest.fixture
def intercept(monkeypatch: pytest.MonkeyPatch) -> Callable[[Change], None]:
    return partial(intercept_requests, monkeypatch)


@pytest.fixture
def restarting_optimizers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a task without masks train like one with them."""
    monkeypatch.setattr(TaskSpec, "keeps_optimizer", False)


def assert_refused(network: SimulatedNetwork, earlier_sums: int = 0, names: tuple[str, ...] = ()) -> None:
    network.configure(names)
    with pytest.raises(SiteRefusalError) as refused:
        network.train()
    assert (refused.value.site, refused.value.rule) == (VICTIM, Rule.SECURE_AGGREGATION)
    rows = read_rows(network.hospitals[VICTIM].state)
    assert sum(isinstance(row.entry, UnmaskingEvent) for row in rows) == earlier_sums


@pytest.mark.parametrize("training", [{"inner_rounds": 2}, {"gradient_averaging": True, "steps": 2}])
@pytest.mark.usefixtures("restarting_optimizers")
def test_weighted_updates_and_votes_match_plain_ones(tmp_path: Path, training: dict[str, Any]) -> None:
    masked, plain = (create(tmp_path / str(each), is_masked=each, **training) for each in (True, False))
    assert_close(masked.train(), plain.train(), None, 1e-5)
    assert masked.measure_loss_ratio() == pytest.approx(plain.measure_loss_ratio(), abs=1e-3)


def test_a_sum_does_not_depend_on_earlier_requests(tmp_path: Path) -> None:
    """Otherwise a server could prepare single sites, and subtract two sums."""
    fresh, prepared = (create(tmp_path / name) for name in ("fresh", "prepared"))
    prepared.train(round_number=1)
    assert_close(prepared.train(round_number=2), fresh.train(round_number=2), None, 1e-9)


def test_a_peer_cannot_move_the_cap_between_two_sums(
    network: SimulatedNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    adapter, ratio = (
        {name: each.copy() for name, each in network.train().items()},
        network.measure_loss_ratio(),
    )
    monkeypatch.setattr(
        "tier_local.site.secure_aggregation.MaskingSession",
        lambda identity, context, records: MaskingSession(
            identity, context, 1 if identity.site == THIRD else records
        ),
    )
    assert_close(network.train(), adapter, None, 1e-5)
    assert network.measure_loss_ratio() == pytest.approx(ratio)


@pytest.mark.usefixtures("restarting_optimizers")
def test_the_refit_matches_the_plain_one(tmp_path: Path) -> None:
    world, results = make_world(tmp_path), []
    write_records(world.hospital(3) / "train.jsonl", 60, random.Random(1))
    for is_masked in (True, False):
        spec = changed(
            world.spec,
            training=world.spec.training.model_dump() | {"secure_aggregation": is_masked, "inner_rounds": 2},
        )
        network = WorldNetwork(world, spec, hospitals=3)
        results.append(network.train(1))
    assert_close(*results, network.parent.adapter)


@pytest.mark.parametrize("step", [Train | Evaluate, Mask], ids=["working", "masking"])
def test_a_drop_out_leaves_the_sum_of_the_others(
    network: SimulatedNetwork, intercept: Any, tmp_path: Path, step: type
) -> None:
    plain = create(tmp_path / "plain", is_masked=False)
    plain.configure(SITES[:3])
    intercept(lambda site, request, _: None if site == LAST and isinstance(request, step) else {})
    assert_close(network.train(), plain.train(), None, 1e-5)
    assert network.measure_loss_ratio() == pytest.approx(plain.measure_loss_ratio(), abs=1e-3)
    # In a retry, the site must stay out, or the difference would be its update.
    intercept(lambda *_: {})
    network.train()
    assert list(network.report.sites_left_out) == [LAST]


def test_a_drop_out_during_unmasking_needs_a_retry_with_that_site(
    network: SimulatedNetwork, intercept: Any
) -> None:
    intercept(lambda site, request, _: None if site == LAST and isinstance(request, Unmask) else {})
    with pytest.raises(JobFailedError):
        network.train()
    intercept(lambda *_: {})
    network.train()
    assert network.report.sites == 4


def test_a_retry_finds_a_cohort_that_only_some_sites_logged(
    network: SimulatedNetwork, intercept: Any
) -> None:
    def drop(site: str, request: Request, _: Any) -> dict[str, Any] | None:
        return None if site == LAST or (site == THIRD and isinstance(request, Unmask)) else {}

    intercept(drop)
    with pytest.raises(JobFailedError):
        network.train()
    intercept(lambda *_: {})
    network.train()
    assert network.report.sites == 3


def test_a_retry_skips_a_cohort_that_the_others_have_left(network: SimulatedNetwork, intercept: Any) -> None:
    network.configure(SITES[:3])
    intercept(lambda site, each, _: None if site != VICTIM and isinstance(each, Unmask) else {})
    with pytest.raises(JobFailedError):
        network.train()
    intercept(lambda *_: {})
    for names in (SITES[1:], SITES):
        network.configure(names, min_sites=3, reply_timeout_seconds=600)
        network.train()
    assert list(network.report.sites_left_out) == [VICTIM]


def test_a_stored_result_is_charged_even_if_it_equals_an_earlier_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = create(tmp_path, draft=with_privacy(TABLE, max_steps=2), steps=1)
    # A step rounds away in such weights, so independent results have the same bytes.
    parent = {each.name: np.full(each.shape, 2.0**30, np.float32) for each in network.spec.manifest.tensors}
    network.initial.write_bytes(network.spec.manifest.encode(parent))
    request_work = MaskedSum._request_work

    def request_twice(*arguments: Any) -> Any:
        request_work(*arguments)
        return request_work(*arguments)

    monkeypatch.setattr(MaskedSum, "_request_work", request_twice)
    for round_number in (2, 2, 3):
        network.train(round_number)
    sent = network.list_egress(VICTIM, "adapter")
    assert sent[0].payloads == sent[2].payloads
    assert [each.charge for each in sent] == [1, 1, 2]
    with pytest.raises(SiteRefusalError) as refused:
        network.train(4)
    assert refused.value.rule is Rule.PRIVACY_BUDGET


def test_a_private_round_that_would_exceed_the_reply_limit_spends_nothing(tmp_path: Path) -> None:
    network = create(tmp_path, draft=with_privacy(TABLE), inner_rounds=3)
    network.permit(**PINS, max_replies_per_day=5)
    with pytest.raises(SiteRefusalError):
        network.train()
    assert all(row.entry.kind != "privacy" for row in read_rows(network.hospitals[VICTIM].state))
    network.permit(**PINS, max_replies_per_day=7)
    network.train()


def test_a_private_round_logs_its_key_and_may_use_the_last_permitted_steps(tmp_path: Path) -> None:
    network = create(tmp_path, draft=with_privacy(TABLE), steps=2)
    network.permit(**PINS, work=policy_fields()["work"] | {"max_steps_per_task": 2})
    network.train()
    entries = [row.entry for row in read_rows(network.hospitals[VICTIM].state)]
    kinds = [each.payloads[0].kind if each.kind == "egress" else each.kind for each in entries]
    assert kinds == ["dry_run", "training", "privacy", "masking_key", "adapter", "unmasking"]


def test_a_result_is_summed_only_once(network: SimulatedNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    collect = MaskedSum._sum
    monkeypatch.setattr(MaskedSum, "_sum", lambda *arguments: [collect(*arguments) for _ in "12"])
    assert_refused(network, earlier_sums=1)


@pytest.mark.parametrize("step", [Mask, Unmask])
@pytest.mark.parametrize("event", ["withdrawal", "policy change"])
def test_a_result_stays_masked_if_consent_changes_after_training(
    network: SimulatedNetwork, intercept: Any, step: type, event: str
) -> None:
    hospital = network.hospitals[VICTIM]

    def change(site: str, request: Request, _: Any) -> dict[str, Any]:
        if site != VICTIM or not isinstance(request, step):
            return {}
        if event == "policy change":
            network.permit(VICTIM, **PINS, min_records=1000)
        else:
            record = read_records_by_line(hospital.folder / "records" / "train.jsonl")[1]
            with consent.open_ledger(hospital.state) as ledger:
                ledger.withdraw(ledger.hash_records([record]), 1)
        return {}

    intercept(change)
    network.configure()
    with pytest.raises(SiteRefusalError) as refused:
        network.train()
    assert (refused.value.site, refused.value.rule) == (VICTIM, Rule.CONSENT)
    assert not any(isinstance(row.entry, UnmaskingEvent) for row in read_rows(hospital.state))


def test_two_sites_are_rejected(network: SimulatedNetwork) -> None:
    network.configure(SITES[:2])
    with pytest.raises(InvalidInputError):
        network.train()


def test_a_task_without_masking_is_refused(tmp_path: Path) -> None:
    network = create(tmp_path, is_masked=False)
    network.permit(**PINS)
    assert_refused(network)


def change_keys(edit: Callable[[dict[str, Any]], dict[str, Any]]) -> Change:
    def change(site: str, request: Request, _: Any) -> dict[str, Any]:
        if site != VICTIM or not isinstance(request, Mask):
            return {}
        return {"keys": edit(request.keys)}

    return change


@pytest.mark.parametrize("forged", [{"public_key": "09" * 32}, {"records": 1}])
def test_a_swapped_key_or_weight_is_refused(
    network: SimulatedNetwork, intercept: Any, forged: dict[str, Any]
) -> None:
    intercept(change_keys(lambda keys: keys | {SECOND: keys[SECOND].model_copy(update=forged)}))
    assert_refused(network)


@pytest.mark.parametrize("is_pinned_name", [True, False])
def test_an_invented_peer_is_refused(network: SimulatedNetwork, is_pinned_name: bool) -> None:
    # To the victim, the last site is the server's: it follows the protocol, but its key is not pinned.
    peers = {name: PINS["peers"][name] for name in SITES[:3]} | ({LAST: "00" * 32} if is_pinned_name else {})
    network.permit(VICTIM, **PINS | {"peers": peers})
    assert_refused(network)


def test_a_cohort_of_two_is_refused(network: SimulatedNetwork, intercept: Any) -> None:
    intercept(change_keys(lambda keys: {name: keys[name] for name in SITES[:2]}))
    assert_refused(network)


def test_different_parents_are_refused(network: SimulatedNetwork, tmp_path: Path, intercept: Any) -> None:
    manifest = network.spec.manifest

    def change(site: str, request: Request, transport: Any) -> dict[str, Any]:
        parent = {
            name: each + (site == VICTIM)
            for name, each in manifest.decode(network.initial.read_bytes()).items()
        }
        digest = digest_chunks(manifest.iter_chunks(parent))
        return {
            "job": request.job.model_copy(update={"parent_digest": digest}),
            "adapters": {PARENT: publish_chunks(transport, manifest.iter_chunks(parent), tmp_path)},
        }

    intercept(change)
    assert_refused(network)


@pytest.mark.parametrize("from_the_start", [True, False])
def test_a_split_survivor_list_is_refused(
    network: SimulatedNetwork, intercept: Any, from_the_start: bool
) -> None:
    def omit_last(values: dict[str, Any]) -> dict[str, Any]:
        return {name: values[name] for name in SITES[:3]}

    def change(site: str, request: Request, transport: Any) -> dict[str, Any] | None:
        if site == VICTIM and isinstance(request, Unmask):
            return {"signatures": omit_last(request.signatures)}
        return change_keys(omit_last)(site, request, transport) if from_the_start else {}

    intercept(change)
    assert_refused(network)


@pytest.mark.parametrize("round_number", [1, 2])
def test_a_retry_without_one_site_is_refused(network: SimulatedNetwork, round_number: int) -> None:
    network.train(round_number)
    network.measure_loss_ratio()
    assert_refused(network, earlier_sums=2, names=tuple(SITES[:3]))
    with pytest.raises(SiteRefusalError):
        network.evaluate()
