"""The transaction lane: named reverts, idempotent broadcasts, and nonces used by other transactions."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from collegium.common.chain.errors import NonceUsedError
from collegium.common.chain.sender import choose_gas_limit
from collegium.common.chain.transactions import Fees, SignedTransaction
from contracts.digests import ZERO_DIGEST
from contracts.protocol.governance_actions import Admit, CreateTask
from contracts.protocol.messages import Commit
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.ports import (
    Advance,
    BookRound,
    ChainError,
    ContractRevertError,
    ExecuteAction,
    RelayCommit,
    RequestRound,
)
from tests.chain.anvil import Anvil
from tests.chain.consortium import COUNCIL_KEYS, DEFAULT_TERMS, ChainConsortium
from tests.support.lanes import sign_call, wait_for_receipt


@pytest.fixture(scope="module")
def consortium(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> ChainConsortium:
    return ChainConsortium.deploy(anvil, tmp_path_factory.mktemp("lane"))


@pytest.fixture
def paused_mining(anvil: Anvil) -> Iterator[Callable[[], None]]:
    """Disable automatic mining, and yield a function that mines one block."""
    anvil.rpc("evm_setAutomine", False)
    yield lambda: anvil.rpc("evm_mine")
    anvil.rpc("evm_setAutomine", True)
    anvil.mine()


def test_a_refused_call_names_the_custom_error(consortium: ChainConsortium) -> None:
    lane = consortium.lane
    node = next(iter(consortium.nodes))
    task = consortium.create_task()
    number = consortium.open_round(task)
    commit = Commit(node=node, task=task, round=number, context="0x" + "00" * 16, commitment=ZERO_DIGEST)
    admit = Admit(node=node, signer=node, group=1)
    for call, reason in (
        (Advance(task), "NotDue"),
        (RequestRound(task), "RoundOpen"),
        (ExecuteAction(consortium.sign_action(admit, COUNCIL_KEYS[:1])), "NotEnoughSignatures"),
        (ExecuteAction(consortium.sign_action(admit)), "NodeKnown"),
        (BookRound(task), "this deployment has no Treasury"),
        (RelayCommit(commit, "0x" + "11" * 65), "WrongPhase"),
    ):
        with pytest.raises(ContractRevertError) as refusal:
            sign_call(lane, call, lane.next_nonce())
        assert refusal.value.reason == reason


def test_out_of_range_arguments_are_a_permanent_error(consortium: ChainConsortium) -> None:
    for call in (Advance(1 << 64), RequestRound(-1)):
        with pytest.raises(ContractRevertError, match="do not fit"):
            sign_call(consortium.lane, call, 0)


@pytest.mark.parametrize(
    ("estimate", "block_gas_limit", "expected"),
    [
        (100_000, 30_000_000, 150_000),
        (14_000_000, 30_000_000, 2**24),
        (14_000_000, 15_000_000, 15_000_000),
        (38_000_000, 200_000_000, 57_000_000),
    ],
)
def test_the_gas_margin_stays_within_what_chains_accept(
    estimate: int, block_gas_limit: int, expected: int
) -> None:
    assert choose_gas_limit(estimate, block_gas_limit) == expected


def test_broadcasting_twice_is_harmless(
    consortium: ChainConsortium, paused_mining: Callable[[], None]
) -> None:
    lane = consortium.lane
    before = consortium.views.read(int, "Tasks", "taskCount")
    call = ExecuteAction(consortium.sign_action(CreateTask(terms=DEFAULT_TERMS)))
    nonce = lane.next_nonce()
    transaction = sign_call(lane, call, nonce)
    lane.broadcast(transaction)
    lane.broadcast(transaction)
    assert lane.receipt(transaction.hash) is None
    assert lane.next_nonce() == nonce
    paused_mining()
    receipt = wait_for_receipt(consortium.lane, transaction)
    assert receipt.succeeded
    assert receipt.transaction_hash == transaction.hash
    assert receipt.gas_used > 21_000
    lane.broadcast(transaction)
    assert lane.next_nonce() == nonce + 1
    assert consortium.views.read(int, "Tasks", "taskCount") == before + 1


def test_nonce_used_by_another_transaction_raises(consortium: ChainConsortium) -> None:
    lane = consortium.lane
    nonce = lane.next_nonce()
    late = sign_call(lane, ExecuteAction(consortium.sign_action(CreateTask(terms=DEFAULT_TERMS))), nonce)
    first = sign_call(lane, ExecuteAction(consortium.sign_action(CreateTask(terms=DEFAULT_TERMS))), nonce)
    assert late.hash != first.hash
    lane.broadcast(first)
    assert wait_for_receipt(consortium.lane, first).succeeded
    with pytest.raises(NonceUsedError):
        lane.broadcast(late)


def test_reverted_transaction_has_a_failed_receipt(
    consortium: ChainConsortium, paused_mining: Callable[[], None]
) -> None:
    call = ExecuteAction(consortium.sign_action(CreateTask(terms=DEFAULT_TERMS)))
    nonce = consortium.lane.next_nonce()
    # Both pass gas estimation; the second reverts because the action is already executed.
    both = [sign_call(consortium.lane, call, nonce + n) for n in range(2)]
    for transaction in both:
        consortium.lane.broadcast(transaction)
    paused_mining()
    assert [wait_for_receipt(consortium.lane, transaction).succeeded for transaction in both] == [True, False]


def test_a_dead_or_foreign_endpoint_is_a_chain_error(consortium: ChainConsortium, tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.touch(mode=0o600)
    key.write_text("0x" + "12" * 32)
    foreign = consortium.deployment.model_copy(update={"chain_id": 1})
    for url, deployment, fragment in (
        ("http://127.0.0.1:1", consortium.deployment, "failed"),
        (consortium.anvil.rpc_url, foreign, f"chain {consortium.deployment.chain_id}"),
    ):
        lane = RpcTransactionLane(url, deployment, key)
        with pytest.raises(ChainError, match=fragment):
            lane.next_nonce()
        with pytest.raises(ChainError, match=fragment):
            lane.broadcast(SignedTransaction(hash="0x" + "00" * 32, raw=b"\x02", nonce=0, fees=Fees(1, 1)))


def test_malformed_transaction_is_not_reported_as_a_used_nonce(consortium: ChainConsortium) -> None:
    lane = consortium.lane
    garbage = SignedTransaction("0x" + "ab" * 32, b"\x02\x01", lane.next_nonce(), Fees(1, 1))
    with pytest.raises(ChainError) as refusal:
        lane.broadcast(garbage)
    assert not isinstance(refusal.value, NonceUsedError)
