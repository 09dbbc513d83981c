"""RPC endpoints that hang, return garbage, lose responses or lag.

Throughout a round, every RPC request of the hub fails on its first attempt. A second endpoint replaces one
that lags, is down, or serves another chain.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from orchestrator.chain.rpc_health.assessment import MAX_LAG_BLOCKS
from orchestrator.chain.rpc_health.service import CHECK_INTERVAL_S
from tests.chain.anvil import Anvil, running_anvil
from tests.chain.provider import Fault, running_provider
from tests.faults.chain import from_state
from tests.faults.conftest import ON_SQLITE
from tests.faults.hub import CLOSED, DEEPEST_REORGANISATION, REBROADCAST_S, Hub, eventually
from tests.faults.sampling import sample_variants
from tests.faults.snapshot import Snapshot

ROUND_DEADLINE_S = 600.0
FAILING = {"eth_sendRawTransaction", "eth_getTransactionReceipt", "eth_getBlockByNumber"}
TIMEOUT_S = 0.3
"""The RPC timeout when responses never arrive; the production value is too long for a test."""

NOWHERE = "http://127.0.0.1:9"


@ON_SQLITE
@pytest.mark.timeout(900)
@pytest.mark.parametrize("fault", list(Fault), ids=lambda fault: fault.name.lower())
def test_every_request_fails_once(initial: Snapshot, fault: Fault) -> None:
    with (
        running_provider(initial.chain.anvil.rpc_url, fault=fault) as rpc,
        initial.case(f"RPC, every request once: {fault}", rpc_url=rpc.url) as hub,
    ):
        if fault is Fault.SILENCE:
            # This round mostly waits for timeouts, so polling faster would only cost CPU time.
            hub.rpc_timeout_s, hub.tick_s = TIMEOUT_S, TIMEOUT_S / 3
        hub.start_worker()
        hub.play(lambda: hub.phase() in CLOSED, ROUND_DEADLINE_S)
        hub.play_to_the_end()
        assert hub.deaths == 0
        expected = {"eth_getLogs"} if fault is Fault.NO_LOGS else FAILING
        assert rpc.failed.keys() >= expected
        initial.assert_consistent(hub)


# --- two nodes


@contextmanager
def another_node(folder: Path, state: Path | None) -> Iterator[Anvil]:
    """Run a node from a saved state, or with another chain id if ``state`` is None."""
    arguments = ("--chain-id", "1234") if state is None else from_state(state)
    with running_anvil(folder / "another-anvil.log", *arguments) as anvil:
        yield anvil


def warnings(hub: Hub) -> str:
    """Return the warnings of ``/readyz`` as JSON text."""
    return json.dumps(hub.api.get("/readyz").json()["warnings"])


def finish(snapshot: Snapshot, hub: Hub) -> None:
    """Skip the rebroadcast delay, finish the round, and check the result."""
    hub.pass_time(REBROADCAST_S)
    hub.play_to_the_end()
    assert hub.deaths == 0
    snapshot.assert_consistent(hub)


@ON_SQLITE
def test_first_endpoint_lags(snapshot: Snapshot, tmp_path: Path) -> None:
    chain = snapshot.chain
    with (
        another_node(tmp_path, snapshot.saved(tmp_path)) as laggard,
        snapshot.case(
            f"RPC: the first node lags, {snapshot.phase}",
            rpc_url=laggard.rpc_url,
            second_rpc_url=chain.anvil.rpc_url,
        ) as hub,
    ):
        hub.start_worker()
        hub.play(lambda: int(laggard.rpc("txpool_status")["pending"], 16) > 0)
        chain.seal(MAX_LAG_BLOCKS + 1)
        hub.pass_time(CHECK_INTERVAL_S)
        eventually(lambda: "first RPC endpoint is" in warnings(hub))
        finish(snapshot, hub)


@ON_SQLITE
def test_first_endpoint_is_down_or_on_another_chain(snapshot: Snapshot, tmp_path: Path) -> None:
    for first in sample_variants(("gone", "of another chain"), snapshot.phase):
        with (
            another_node(tmp_path, None) as other_chain,
            snapshot.case(
                f"RPC: the first node is {first}, {snapshot.phase}",
                rpc_url=NOWHERE if first == "gone" else other_chain.rpc_url,
                second_rpc_url=snapshot.chain.anvil.rpc_url,
            ) as hub,
        ):
            hub.start_worker()
            eventually(lambda: "first RPC endpoint" in warnings(hub))
            finish(snapshot, hub)


@ON_SQLITE
def test_second_endpoint_contradicts_the_first(snapshot: Snapshot, tmp_path: Path) -> None:
    with (
        another_node(tmp_path, snapshot.saved(tmp_path)) as liar,
        snapshot.case(f"RPC: the second node lies, {snapshot.phase}", second_rpc_url=liar.rpc_url) as hub,
    ):
        hub.start_worker()
        # Both chains grow until the next block is final, and they disagree about it.
        liar.rpc("evm_increaseTime", 1)
        liar.mine(DEEPEST_REORGANISATION)
        snapshot.chain.seal(DEEPEST_REORGANISATION)
        hub.pass_time(CHECK_INTERVAL_S)
        eventually(lambda: "contradicts" in hub.api.get("/readyz").text)
        assert hub.api.get("/readyz").status_code == 503
        finish(snapshot, hub)
