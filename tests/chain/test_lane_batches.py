"""The transaction lane's batches, replacement transactions and limits."""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from collegium.common.chain.client import Rpc
from collegium.common.chain.endpoint import Endpoint, Request
from collegium.common.chain.errors import NonceUsedError
from contracts.protocol.events import Committed
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.messages import Commit
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.outbox.rules import replacement_fees
from orchestrator.chain.ports import (
    Advance,
    ChainError,
    ExecuteAction,
    OutboxRules,
    RelayCommit,
    RequestRound,
    TransactionLane,
)
from tests.chain.anvil import Anvil
from tests.chain.world import DEFAULT_TERMS, Script, World
from tests.support.lanes import sign_call


@pytest.fixture(scope="module")
def world(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> World:
    return World.build(anvil, tmp_path_factory.mktemp("batches"))


@pytest.fixture
def paused_mining(anvil: Anvil) -> Iterator[Callable[[], None]]:
    """Disable automatic mining, and yield a function that mines one block."""
    anvil.rpc("evm_setAutomine", False)
    yield lambda: anvil.rpc("evm_mine")
    anvil.rpc("evm_setAutomine", True)
    anvil.mine()


def signed_commits(world: World) -> list[RelayCommit]:
    """Open a round, advance it to Committing, and return all voters' signed commits."""
    task = world.create_task()
    number = world.open_round(task)
    world.propose_all(task, number, Script())
    world.close_phase(task)
    world.open_all(task, number, Script())
    world.close_phase(task)
    domain = world.deployment.rounds_domain
    commits = [reveal.commit() for reveal in world.reveals(task, number, Script())]
    return [RelayCommit(commit, commit.sign(domain, world.nodes[commit.node].key)) for commit in commits]


def test_batch_excludes_calls_that_would_revert(world: World, paused_mining: Callable[[], None]) -> None:
    world.anvil.rpc("evm_setAutomine", True)
    signed = signed_commits(world)
    wrong = RelayCommit(signed[0].message, signed[1].signature)
    world.anvil.rpc("evm_setAutomine", False)
    lane = world.lane
    calls = [wrong, *signed, signed[0]]
    batch = lane.sign_batch(calls, lane.next_nonce())
    assert batch.refused == {0: "WrongSignature"}
    assert batch.taken == tuple(range(1, len(calls)))
    assert batch.transaction is not None
    lane.broadcast(batch.transaction)
    paused_mining()
    receipt = world.receipt(batch.transaction)
    assert receipt.succeeded
    # The last repeats the first, which nobody could know before the batch ran.
    assert receipt.skipped == {len(batch.taken) - 1: "AlreadySent"}
    events = world.reader.events(receipt.block_number, receipt.block_number)
    assert sum(isinstance(each.event, Committed) for each in events) == len(signed)


def test_a_batch_is_capped_by_gas(world: World, tmp_path: Path) -> None:
    signed = signed_commits(world)
    key = tmp_path / "key"
    key.touch(mode=0o600)
    key.write_text("0x" + "13" * 32)
    for max_batch_gas, count in ((1, 1), (170_000, 2), (8_000_000, len(signed))):
        lane = RpcTransactionLane(
            world.anvil.rpc_url, world.deployment, key, rules=OutboxRules(max_batch_gas=max_batch_gas)
        )
        batch = lane.sign_batch(signed, 0)
        assert (batch.taken, batch.refused) == (tuple(range(count)), {})


def test_batch_of_long_signatures_fits_the_transaction_size_limit(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Rpc, "estimate_gas", lambda _, calls: [75_000 for _ in calls])
    commit = Commit(
        node="0x" + "11" * 20, task=1, round=1, context="0x" + "22" * 16, commitment="0x" + "33" * 32
    )
    batch = world.lane.sign_batch([RelayCommit(commit, "0x" + "00" * 1024)] * 100, 0)
    assert batch.transaction is not None
    assert 90 < len(batch.taken) < 100
    # Geth's pool refuses more, and every later nonce would wait for this one for ever.
    assert len(batch.transaction.raw) <= 128 * 1024


def test_underpriced_transaction_is_replaced(world: World, paused_mining: Callable[[], None]) -> None:
    lane, anvil = world.lane, world.anvil
    before = world.tasks.functions.taskCount().call()
    nonce = lane.next_nonce()
    first = sign_call(lane, ExecuteAction(world.signed(CreateTask(terms=DEFAULT_TERMS))), nonce)
    lane.broadcast(first)
    anvil.rpc("anvil_setNextBlockBaseFeePerGas", hex(4 * first.fees.max_wei))
    paused_mining()
    assert lane.receipt(first.hash) is None
    fees = replacement_fees(first.fees, lane.estimate_fees(), 10**15)
    assert fees is not None
    second = lane.sign_replacement(first, fees)
    assert (second.nonce, second.fees) == (nonce, fees)
    lane.broadcast(second)
    assert lane.has_transaction(second.hash)
    paused_mining()
    assert world.receipt(second).succeeded
    assert lane.receipt(first.hash) is None
    assert lane.next_nonce() == nonce + 1
    assert lane.nonce_at(world.web3.eth.block_number - 1) == nonce
    assert world.tasks.functions.taskCount().call() == before + 1
    with pytest.raises(NonceUsedError):
        lane.broadcast(first)
    anvil.rpc("anvil_setNextBlockBaseFeePerGas", hex(10**9))


def test_fees_never_exceed_the_limit(world: World, tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.touch(mode=0o600)
    key.write_text("0x" + "14" * 32)
    task = world.create_task()
    world.send(RequestRound(task))
    world.anvil.mine(2)
    base_fee_wei = world.lane.estimate_fees().base_fee_wei

    def lane_up_to(max_fee_wei: int) -> TransactionLane:
        return RpcTransactionLane(
            world.anvil.rpc_url, world.deployment, key, rules=OutboxRules(max_fee_wei=max_fee_wei)
        )

    with pytest.raises(ChainError, match="above the limit"):
        sign_call(lane_up_to(base_fee_wei - 1), Advance(task), 0)
    assert sign_call(lane_up_to(base_fee_wei + 5), Advance(task), 0).fees.max_wei == base_fee_wei + 5


def test_messages_of_one_kind_cost_one_estimate(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    signed = signed_commits(world)
    methods: list[str] = []
    send = Endpoint.send

    def noted(endpoint: Endpoint, requests: Sequence[Request], timeout_s: float) -> list[Any]:
        methods.extend(method for method, _ in requests)
        return send(endpoint, requests, timeout_s)

    monkeypatch.setattr(Endpoint, "send", noted)
    batch = world.lane.sign_batch([*signed, RelayCommit(signed[0].message, signed[1].signature)], 0)
    assert (batch.taken, batch.refused) == (tuple(range(len(signed))), {len(signed): "WrongSignature"})
    assert (methods.count("eth_estimateGas"), methods.count("eth_call")) == (1, len(signed))
