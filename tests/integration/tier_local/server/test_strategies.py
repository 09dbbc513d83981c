"""Cyclic training and swarm learning, under the hospitals' policies."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.support.kind_data import make_table
from tests.support.local_policies import PRIVACY_LIMITS, with_privacy
from tests.support.simulated_network import TABLE, SimulatedNetwork
from tier_local.aggregation.swarm import Keyring
from tier_local.common.errors import InnerRoundError, SiteRefusalError
from tier_local.common.rules import Rule
from tier_local.messages import InnerRound, Train
from tier_local.privacy.keys import Identity, SessionKey
from tier_local.runners.in_process import _LocalSites
from tier_local.server.participants import OutgoingRequest
from tier_local.site.policy.egress import TrainingEvent, read_rows
from tier_local.site.policy.schema import read_policy

ROWS = [make_table(count, seed=count) for count in (40, 60, 90)]
PEERS = {
    name: Identity.for_simulation(name).fingerprint for name in ("hospital-1", "hospital-2", "hospital-3")
}


def create(
    folder: Path, workflow: str, draft: dict[str, Any] = TABLE, inner_rounds: int = 2, **policy: Any
) -> SimulatedNetwork:
    network = SimulatedNetwork(folder, ROWS, draft, workflow=workflow, inner_rounds=inner_rounds)
    network.permit(workflows=["cyclic", "swarm"], peers=PEERS, **policy)
    return network


def intercept(
    monkeypatch: pytest.MonkeyPatch, change: Callable[[OutgoingRequest], OutgoingRequest | None]
) -> None:
    """Let a malicious server see or change what it relays to an aggregator."""
    send = _LocalSites._send
    monkeypatch.setattr(
        _LocalSites, "_send", lambda self, each: send(self, (each.updates and change(each)) or each)
    )


@pytest.mark.parametrize("workflow", ["cyclic", "swarm"])
def test_no_site_trains_unless_all_consent(tmp_path: Path, workflow: str) -> None:
    network = create(tmp_path, workflow)
    network.permit("hospital-3")
    with pytest.raises(SiteRefusalError) as refusal:
        network.train()
    assert (refusal.value.site, refusal.value.rule) == ("hospital-3", Rule.WORKFLOWS)
    assert not network.list_egress("hospital-1", "adapter")


@pytest.mark.parametrize(("round_number", "order"), [(1, "123"), (2, "231")])
def test_in_a_cycle_each_site_continues_from_the_last(tmp_path: Path, round_number: int, order: str) -> None:
    network = create(tmp_path, "cyclic")
    network.train(round_number)
    turns = [network.list_egress(f"hospital-{site}", "adapter")[cycle] for cycle in (0, 1) for site in order]
    digests = [network.spec.initial_adapter_digest, *(each.payloads[0].digest for each in turns)]
    assert digests == [*(each.parent_digest for each in turns), network.report.adapter_digest]
    assert network.measure_loss_ratio() < 0.6


@pytest.mark.parametrize(
    "policy", [{}, {"workflows": ["cyclic"], "min_records": 55}], ids=["at once", "in its turn"]
)
def test_a_cycle_skips_a_site_that_is_not_needed(tmp_path: Path, policy: dict[str, Any]) -> None:
    network = create(tmp_path, "cyclic")
    network.configure(min_sites=2, reply_timeout_seconds=600)
    network.permit("hospital-2", **policy)
    records = network.hospitals["hospital-2"].folder / "records" / "train.jsonl"
    records.write_text(records.read_text().replace('"yes"', '"unusable"'))
    network.train()
    assert (network.report.sites_left_out, network.report.records) == ({"hospital-2": "failed"}, 130)


def test_a_swarm_computes_fedavg_without_showing_the_server_an_update(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    work = {
        "max_steps_per_round": 10,
        "max_epochs_per_round": None,
        "max_steps_per_day": 10,
        "max_steps_per_task": 10,
    }
    swarm, relayed = create(tmp_path / "swarm", "swarm", work=work), []
    intercept(monkeypatch, relayed.append)
    np.testing.assert_equal(swarm.train(2), create(tmp_path / "fedavg", "fedavg").train(2))
    assert [each.sites for each in relayed] == [["hospital-3"], ["hospital-1"]]
    assert not any(b"mlp.0.weight" in bytes(update) for each in relayed for update in each.updates.values())
    (average,) = swarm.list_egress("hospital-1", "average")
    assert average.payloads[0].digest == swarm.report.adapter_digest
    assert "hospital-3" in swarm.list_egress("hospital-2", "adapter")[0].recipient


def test_a_swarm_works_with_noise_and_with_default_policies(tmp_path: Path) -> None:
    network = create(tmp_path, "swarm", with_privacy(TABLE), privacy=PRIVACY_LIMITS)
    network.train()
    network = create(tmp_path / "plain", "swarm")
    network.configure(
        sites=[
            {"name": name, "data_folder": each.folder / "records"} for name, each in network.hospitals.items()
        ]
    )
    network.train()
    assert network.measure_loss_ratio() < 0.8


@pytest.mark.parametrize("attack", ["drop", "duplicate", "edit", "replay", "redirect", "other start"])
def test_the_aggregator_refuses_what_a_malicious_server_relays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, attack: str
) -> None:
    network, seen = create(tmp_path, "swarm", inner_rounds=4), []

    def tamper(request: OutgoingRequest) -> OutgoingRequest | None:
        seen.append(request)
        if len(seen) < 4:
            return None
        others = {name: bytes(each) for name, each in request.updates.items()}
        own = others.pop("hospital-2")
        forged = {
            "duplicate": others["hospital-3"],
            "edit": own[:39] + bytes([own[39] ^ 1]) + own[40:],
            # The first inner round had the same aggregator.
            "replay": seen[0].updates["hospital-2"],
        }
        if attack == "redirect":
            return replace(request, sites=["hospital-2"])
        if attack == "other start":
            message = request.request.model_copy(
                update={"inner_round": InnerRound(number=4, start_digest=network.spec.initial_adapter_digest)}
            )
            return replace(request, request=message, adapters=seen[0].adapters)
        return replace(
            request, updates=others if attack == "drop" else others | {"hospital-2": forged[attack]}
        )

    intercept(monkeypatch, tamper)
    with pytest.raises(SiteRefusalError) as refusal:
        network.train()
    assert (refusal.value.rule, len(seen)) == (Rule.PEERS, 4)


@pytest.mark.parametrize("fault", ["smaller swarm", "other key"])
def test_a_site_trains_only_with_its_pinned_peers(tmp_path: Path, fault: str) -> None:
    network = create(tmp_path, "swarm")
    if fault == "smaller swarm":
        network.configure(["hospital-1", "hospital-2"])
    else:
        network.configure(min_sites=2, reply_timeout_seconds=600)
        network.permit("hospital-3", workflows=["swarm"], peers=PEERS | {"hospital-3": "00" * 32})
    with pytest.raises(SiteRefusalError) as refusal:
        network.train()
    assert refusal.value.rule is Rule.PEERS
    assert not network.list_egress("hospital-1", "adapter")


@pytest.mark.parametrize("attack", ["swapped", "unpinned", "other job", "missing", "own"])
def test_a_site_does_not_train_with_a_forged_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, attack: str
) -> None:
    network, send = create(tmp_path, "swarm"), _LocalSites._send

    def forge(request: Train) -> Train:
        keys, context = dict(request.keys), request.job.model_dump_json()
        genuine, peer = keys.pop("hospital-2"), Identity.for_simulation("hospital-2")
        forged = {
            "swapped": {peer.site: genuine.model_copy(update={"public_key": "09" * 32})},
            "unpinned": {
                peer.site: SessionKey(
                    replace(peer, key=Identity.for_simulation("server").key), context
                ).signed
            },
            "other job": {peer.site: SessionKey(peer, "other").signed},
            "missing": {},
            "own": request.keys
            | {"hospital-1": SessionKey(Identity.for_simulation("hospital-1"), context).signed},
        }
        return request.model_copy(update={"keys": keys | forged[attack]})

    def relay(sites: _LocalSites, each: OutgoingRequest) -> Any:
        return send(sites, replace(each, request=forge(each.request)) if each.adapters else each)

    monkeypatch.setattr(_LocalSites, "_send", relay)
    with pytest.raises(SiteRefusalError) as refusal:
        network.train()
    assert (refusal.value.site, refusal.value.rule) == ("hospital-1", Rule.PEERS)
    assert not any(
        isinstance(row.entry, TrainingEvent) for row in read_rows(network.hospitals["hospital-1"].state)
    )


def test_a_noisy_update_is_not_replayed_in_a_smaller_swarm(tmp_path: Path) -> None:
    network = create(tmp_path, "swarm", with_privacy(TABLE), inner_rounds=1, privacy=PRIVACY_LIMITS)
    network.train()
    network.train()
    remaining = {name: PEERS[name] for name in ("hospital-1", "hospital-2")}
    for name in remaining:
        network.permit(name, workflows=["cyclic", "swarm"], peers=remaining, privacy=PRIVACY_LIMITS)
    network.configure(list(remaining))
    network.train()
    first, retry, smaller = (each.payloads[0].digest for each in network.list_egress("hospital-1", "adapter"))
    assert first == retry != smaller


def test_a_renewed_certificate_needs_no_new_approval(tmp_path: Path) -> None:
    policy = read_policy(create(tmp_path, "swarm").hospitals["hospital-1"].policy_file)
    assert policy.model_copy(update={"peers": PEERS | {"hospital-2": "00" * 32}}).digest == policy.digest


def test_even_a_stolen_certificate_key_neither_reads_nor_forges_a_jobs_updates(tmp_path: Path) -> None:
    keys = [SessionKey(Identity.for_simulation(name), "job") for name in "abab"]
    sender, recipient, false_sender, false_recipient = (
        Keyring(each, {"a": keys[0].signed, "b": keys[1].signed}) for each in keys
    )
    genuine, forged = (
        memoryview(b"".join(each.encrypt("b", "", [b"update"]))) for each in (sender, false_sender)
    )
    assert recipient.decrypt("a", "", genuine, tmp_path) == b"update"
    for reader, message in ((recipient, forged), (false_recipient, genuine)):
        with pytest.raises(InnerRoundError):
            reader.decrypt("a", "", message, tmp_path)
