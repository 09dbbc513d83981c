"""Clock skew: nodes follow the chain's clock, the SuperLink tolerates minutes, and skew is reported."""

import re
import socket
import time
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import httpx
import pytest

from collegium.common.chain.provider_check import check_provider
from collegium.common.system.clock import Clock
from tests.chain.provider import Quirks, running_provider
from tests.faults.hub import TASK, eventually
from tests.faults.snapshot import Snapshot
from tests.integration.deploy.hub.test_proxy import activate_node, register, supernode_stub
from tests.support.certificates import self_signed
from tests.support.flower_rig import SUPERLINK, FlowerRig
from tier_global.errors import NodeRefusalError
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.checks import DELIVERY_MARGIN_S, NodeChecks

SLACK_S = 30
"""Tolerance for slow machines, and for blocks mined faster than one per second."""


@pytest.mark.parametrize("ahead_s", [-3_600, -200, 200, 3_600])
def test_node_with_clock_skew_follows_the_chains_deadlines(
    initial: Snapshot, ahead_s: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with initial.case("a node's clock") as hub:
        url, true_time = initial.chain.anvil.rpc_url, time.time
        initial.chain.rpc("evm_mine", int(true_time()) + 1)
        monkeypatch.setattr(time, "time", lambda: true_time() + ahead_s)
        chain = JsonRpcChainView(url, hub.deployment)
        checks = NodeChecks(hub.consortium.addresses[0], chain, Clock())
        facts = replace(chain.round(TASK, 1), deadline_unix_s=int(true_time()) + 120)
        checks.require_in_time(facts)
        left_s = checks.work_deadline_unix_s(facts) - time.time()
        assert left_s == pytest.approx(120 - DELIVERY_MARGIN_S, abs=SLACK_S)
        with pytest.raises(NodeRefusalError, match="has passed"):
            checks.require_in_time(replace(facts, deadline_unix_s=int(true_time()) - SLACK_S))
        (clock,) = (each for each in check_provider(url, hub.deployment) if each.name == "clock")
    assert clock.state == ("failed" if abs(ahead_s) > 300 else "note")
    for output in (clock.detail, caplog.text):
        assert re.search(
            rf"{re.escape(socket.gethostname())}.* s {'ahead' if ahead_s > 0 else 'behind'} .*chain", output
        )


@pytest.mark.parametrize("ahead_s", [-3_600, 3_600])
def test_provider_clock_skew_is_not_mistaken_for_chain_time(initial: Snapshot, ahead_s: int) -> None:
    with (
        initial.case("a provider's clock") as hub,
        running_provider(initial.chain.anvil.rpc_url, Quirks(clock_ahead_s=ahead_s)) as provider,
    ):
        initial.chain.rpc("evm_mine", int(time.time()) + 1)
        assert abs(JsonRpcChainView(provider.url, hub.deployment).clock_ahead_s()) < SLACK_S


def test_hub_with_a_slow_clock_warns_and_finishes_the_round(initial: Snapshot) -> None:
    with initial.case("a hub's clock") as hub:
        initial.chain.rpc("evm_mine", int(time.time()) + 3_600)
        hub.start_worker()
        log = hub.folder / "worker.log"
        eventually(lambda: log.exists() and bool(re.search("s behind .*chain", log.read_text())))
        hub.play_to_the_end()
        initial.assert_consistent(hub)


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FlowerRig]:
    folder = tmp_path_factory.mktemp("superlink")
    with FlowerRig.running(folder, {}, tls=self_signed(folder)) as rig:
        yield rig


@pytest.mark.parametrize("direction", [1, -1], ids=["ahead", "behind"])
def test_superlink_tolerates_minutes_of_clock_skew_and_logs_it(
    rig: FlowerRig, direction: int, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    def set_clock(off_s: int) -> None:
        off = timedelta(seconds=direction * off_s)
        monkeypatch.setattr("flwr.supernode.node_auth_http_interceptor.now", lambda: datetime.now(UTC) + off)

    key, fragment = register(rig, tmp_path_factory.mktemp("node")), "ahead of" if direction > 0 else "behind"
    with supernode_stub(rig, key) as client:
        set_clock(600)
        with pytest.raises(httpx.HTTPStatusError) as refusal:
            activate_node(client, key)
        assert re.search(f"s {fragment} .*hub", refusal.value.response.text)
        set_clock(240)
        node = activate_node(client, key)
    assert re.search(f"clock .*node {node.node_id}", rig.read_log(SUPERLINK))
