"""The transaction lane's batches, replacement transactions and limits."""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from collegium.common.chain.client import Rpc
from collegium.common.chain.endpoint import Endpoint, RpcRequest
from collegium.common.chain.errors import NonceUsedError
from contracts.protocol.events import Committed
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.messages import Commit
from contracts.protocol.phase import Phase
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.outbox.rules import replacement_fees
from orchestrator.chain.ports import (
    Advance,
    ChainError,
    ExecuteAction,
    OutboxRules,
    RelayCommit,
    TransactionLane,
)
from tests.chain.anvil import Anvil
from tests.chain.consortium import DEFAULT_TERMS, ChainConsortium
from tests.support.lanes import sign_call, wait_for_receipt


@pytest.fixture(scope="module")
def consortium(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> ChainConsortium:
    return ChainConsortium.deploy(anvil, tmp_path_factory.mktemp("batches"), groups=(1, 2, 3, 4))


@pytest.fixture
def paused_mining(anvil: Anvil) -> Iterator[Callable[[], None]]:
    """Disable automatic mining, and yield a function that mines one block."""
    anvil.rpc("evm_setAutomine", False)
    yield lambda: anvil.rpc("evm_mine")
    anvil.rpc("evm_setAutomine", True)
    anvil.mine()


def signed_commits(consortium: ChainConsortium) -> list[RelayCommit]:
    """Open a round, advance it to Committing, and return all voters' signed commits."""
    task = consortium.create_task()
    scripted = consortium.script_round(task, consortium.play_round(task, until=Phase.COMMITTING))
    return [
        RelayCommit(each.message, each.signature) for each in map(scripted.build_submission, scripted.senders)
    ]


def test_batch_excludes_calls_that_would_revert(
    consortium: ChainConsortium, paused_mining: Callable[[], None]
) -> None:
    consortium.anvil.rpc("evm_setAutomine", True)
    signed = signed_commits(consortium)
    wrong = RelayCommit(signed[0].message, signed[1].signature)
    consortium.anvil.rpc("evm_setAutomine", False)
    lane = consortium.lane
    calls = [wrong, *signed, signed[0]]
    batch = lane.sign_batch(calls, lane.next_nonce())
    assert batch.refused == {0: "WrongSignature"}
    assert batch.taken == tuple(range(1, len(calls)))
    assert batch.transaction is not None
    lane.broadcast(batch.transaction)
    paused_mining()
    receipt = wait_for_receipt(consortium.lane, batch.transaction)
    assert receipt.succeeded
    # The last repeats the first, which nobody could know before the batch ran.
    assert receipt.skipped == {len(batch.taken) - 1: "AlreadySent"}
    events = consortium.reader.events(receipt.block_number, receipt.block_number)
    assert sum(isinstance(each.event, Committed) for each in events) == len(signed)


def test_a_batch_is_capped_by_gas(consortium: ChainConsortium, tmp_path: Path) -> None:
    signed = signed_commits(consortium)
    key = tmp_path / "key"
    key.touch(mode=0o600)
    key.write_text("0x" + "13" * 32)
    for max_batch_gas, count in ((1, 1), (170_000, 2), (8_000_000, len(signed))):
        lane = RpcTransactionLane(
            consortium.anvil.rpc_url,
            consortium.deployment,
            key,
            rules=OutboxRules(max_batch_gas=max_batch_gas),
        )
        batch = lane.sign_batch(signed, 0)
        assert (batch.taken, batch.refused) == (tuple(range(count)), {})


def test_batch_of_long_signatures_fits_the_transaction_size_limit(
    consortium: ChainConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Rpc, "estimate_gas", lambda _, calls: [75_000 for _ in calls])
    commit = Commit(
        node="0x" + "11" * 20, task=1, round=1, context="0x" + "22" * 16, commitment="0x" + "33" * 32
    )
    batch = consortium.lane.sign_batch([RelayCommit(commit, "0x" + "00" * 1024)] * 100, 0)
    assert batch.transaction is not None
    assert 90 < len(batch.taken) < 100
    # Geth's pool refuses more, and every later nonce would wait for this one for ever.
    assert len(batch.transaction.raw) <= 128 * 1024


def test_underpriced_transaction_is_replaced(
    consortium: ChainConsortium, paused_mining: Callable[[], None]
) -> None:
    lane, anvil = consortium.lane, consortium.anvil
    before = consortium.views.read(int, "Tasks", "taskCount")
    nonce = lane.next_nonce()
    first = sign_call(lane, ExecuteAction(consortium.sign_action(CreateTask(terms=DEFAULT_TERMS))), nonce)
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
    assert wait_for_receipt(consortium.lane, second).succeeded
    assert lane.receipt(first.hash) is None
    assert lane.next_nonce() == nonce + 1
    assert lane.nonce_at(anvil.head() - 1) == nonce
    assert consortium.views.read(int, "Tasks", "taskCount") == before + 1
    with pytest.raises(NonceUsedError):
        lane.broadcast(first)
    anvil.rpc("anvil_setNextBlockBaseFeePerGas", hex(10**9))


def test_fees_never_exceed_the_limit(consortium: ChainConsortium, tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.touch(mode=0o600)
    key.write_text("0x" + "14" * 32)
    task = consortium.create_task()
    consortium.request_round(task)
    consortium.anvil.mine(2)
    base_fee_wei = consortium.lane.estimate_fees().base_fee_wei

    def lane_up_to(max_fee_wei: int) -> TransactionLane:
        return RpcTransactionLane(
            consortium.anvil.rpc_url, consortium.deployment, key, rules=OutboxRules(max_fee_wei=max_fee_wei)
        )

    with pytest.raises(ChainError, match="above the limit"):
        sign_call(lane_up_to(base_fee_wei - 1), Advance(task), 0)
    assert sign_call(lane_up_to(base_fee_wei + 5), Advance(task), 0).fees.max_wei == base_fee_wei + 5


def test_messages_of_one_kind_cost_one_estimate(
    consortium: ChainConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    signed = signed_commits(consortium)
    methods: list[str] = []
    send = Endpoint.send

    def noted(endpoint: Endpoint, requests: Sequence[RpcRequest], timeout_s: float) -> list[Any]:
        methods.extend(method for method, _ in requests)
        return send(endpoint, requests, timeout_s)

    monkeypatch.setattr(Endpoint, "send", noted)
    batch = consortium.lane.sign_batch([*signed, RelayCommit(signed[0].message, signed[1].signature)], 0)
    assert (batch.taken, batch.refused) == (tuple(range(len(signed))), {len(signed): "WrongSignature"})
    assert (methods.count("eth_estimateGas"), methods.count("eth_call")) == (1, len(signed))
