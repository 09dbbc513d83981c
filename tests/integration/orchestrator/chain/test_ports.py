"""Contract tests for the chain ports: the in-memory fake and a real Anvil behave the same."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

import pytest

from collegium.common.chain.errors import NonceUsedError
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import (
    ActionExecuted,
    Approved,
    NodeAdmitted,
    SignerRotated,
    TaskCancelled,
    TaskCreated,
    TaskEnded,
    TaskPauseChanged,
)
from contracts.protocol.governance_actions import (
    Admit,
    Cancel,
    CreateTask,
    GovernanceAction,
    GovernanceActionFile,
    GovernanceCall,
    Pause,
    Unpause,
)
from contracts.protocol.messages import Approval, Reveal, Rotation
from contracts.protocol.signatures import derive_address
from orchestrator.chain.deploy import deploy
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.outbox.rules import replacement_fees
from orchestrator.chain.ports import (
    Advance,
    BookRound,
    Call,
    ChainError,
    ChainReader,
    Claim,
    ContractRevertError,
    ExecuteAction,
    IndexedEvent,
    Refund,
    RelayApproval,
    RelayReveal,
    RelayRotation,
    RequestRound,
    TransactionLane,
    Withdraw,
)
from orchestrator.chain.reader import RpcChainReader
from tests.chain.anvil import RICH_KEYS, Anvil, running_anvil
from tests.chain.consortium import write_key
from tests.support.chain_double import MEMBERS, ChainDouble, LaneDouble
from tests.support.lanes import sign_call
from tests.support.orchestrator_rig import COUNCIL_KEYS, DEPLOYMENT, NETWORKS, THRESHOLD, task_terms

TERMS = task_terms()
SECONDS_TILL_EXPIRY = 10**9


@dataclass(frozen=True)
class Chain:
    """A chain whose blocks are mined by the test."""

    reader: ChainReader
    lane: TransactionLane
    mine: Callable[[], None]
    reorganise: Callable[[int], None]
    set_base_fee: Callable[[int], object]
    first_block: int
    deployment: Deployment

    def signed_execution(self, call: GovernanceCall) -> ExecuteAction:
        """Return a new governance action with enough signatures."""
        action = GovernanceAction.draft(
            call, self.deployment, expiry_unix_s=self.reader.head().timestamp_unix_s + 3600
        )
        return ExecuteAction(
            GovernanceActionFile(action=action).signed(COUNCIL_KEYS[0]).signed(COUNCIL_KEYS[1])
        )

    def send(self, *calls: Call) -> None:
        """Make calls, each in a block of its own."""
        for call in calls:
            self.lane.broadcast(sign_call(self.lane, call, self.lane.next_nonce()))
            self.mine()

    def effects(self) -> list[IndexedEvent]:
        """Return the events since deployment, without those of the governance actions behind them."""
        found = self.reader.events(self.first_block, self.reader.head().number)
        return [each for each in found if not isinstance(each.event, ActionExecuted)]


@pytest.fixture(scope="module")
def anvil(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Anvil]:
    with running_anvil(tmp_path_factory.mktemp("ports") / "anvil.log") as running:
        yield running


@pytest.fixture(scope="module")
def real_chain(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> Chain:
    key, helper = RICH_KEYS[0], derive_address(RICH_KEYS[0])
    deployment = deploy(
        anvil.rpc_url, key, MEMBERS, THRESHOLD, helper=helper, min_phase_s=1, test_token_holder=helper
    )
    reader = RpcChainReader(anvil.rpc_url, deployment)
    return Chain(
        reader=reader,
        lane=RpcTransactionLane(
            anvil.rpc_url, deployment, write_key(tmp_path_factory.mktemp("keys") / "key", key)
        ),
        mine=anvil.mine,
        reorganise=lambda depth: anvil.rpc("anvil_reorg", depth, []),
        set_base_fee=lambda wei: anvil.rpc("anvil_setNextBlockBaseFeePerGas", hex(wei)),
        first_block=reader.head().number + 1,
        deployment=deployment,
    )


@pytest.fixture(params=["double", "anvil"])
def chain(request: pytest.FixtureRequest) -> Iterator[Chain]:
    if request.param == "anvil":
        real, running = request.getfixturevalue("real_chain"), request.getfixturevalue("anvil")
        running.rpc("evm_setAutomine", False)
        with running.rolled_back():
            yield real
        return
    double = ChainDouble()
    double.mine()
    set_base_fee = partial(setattr, double, "base_fee_wei")
    yield Chain(double, LaneDouble(double), double.mine, double.reorganise, set_base_fee, 2, DEPLOYMENT)


def admission(index: int) -> Admit:
    return Admit(node=NETWORKS[index].address, signer=NETWORKS[index].address, group=index + 1)


def test_transaction_lifecycle_from_signing_to_event(chain: Chain) -> None:
    lane = chain.lane
    nonce = lane.next_nonce()
    signed = sign_call(lane, chain.signed_execution(admission(0)), nonce)
    assert signed.nonce == nonce
    assert lane.receipt(signed.hash) is None
    lane.broadcast(signed)
    assert lane.receipt(signed.hash) is None
    assert lane.next_nonce() == nonce
    chain.mine()
    receipt = lane.receipt(signed.hash)
    assert receipt is not None
    assert (receipt.succeeded, receipt.gas_used > 0) == (True, True)
    assert lane.next_nonce() == nonce + 1

    head = chain.reader.head()
    assert receipt.block_number == head.number
    (indexed,) = chain.effects()
    assert indexed.event == NodeAdmitted(
        NETWORKS[0].address, NETWORKS[0].address, 1, chain.reader.head().timestamp_unix_s
    )
    assert (indexed.block_number, indexed.block_hash) == (head.number, head.hash)
    assert indexed.transaction_hash == signed.hash


def test_broadcasting_twice_is_one_transaction(chain: Chain) -> None:
    lane = chain.lane
    signed = sign_call(lane, chain.signed_execution(admission(0)), lane.next_nonce())
    lane.broadcast(signed)
    lane.broadcast(signed)
    chain.mine()
    lane.broadcast(signed)
    chain.mine()
    assert len(chain.effects()) == 1


def test_signing_accounts_for_pending_transactions(chain: Chain) -> None:
    lane = chain.lane
    nonce = lane.next_nonce()
    lane.broadcast(sign_call(lane, chain.signed_execution(admission(0)), nonce))
    with pytest.raises(ContractRevertError, match="NodeKnown"):
        sign_call(lane, chain.signed_execution(admission(0)), nonce + 1)
    lane.broadcast(sign_call(lane, chain.signed_execution(CreateTask(terms=TERMS)), nonce + 1))
    chain.mine()
    events = [each.event for each in chain.effects()]
    assert events == [
        NodeAdmitted(NETWORKS[0].address, NETWORKS[0].address, 1, chain.reader.head().timestamp_unix_s),
        TaskCreated(1, TERMS.spec_digest, TERMS, chain.reader.head().timestamp_unix_s),
    ]


def test_refusals_carry_the_reason(chain: Chain) -> None:
    node = NETWORKS[0].address
    chain.send(
        chain.signed_execution(admission(0)),
        chain.signed_execution(CreateTask(terms=task_terms(gate=chain.deployment.treasury))),
    )
    for call, reason in (
        (RequestRound(1), "NotEnoughSeats"),
        (RequestRound(7), "TaskUnknown"),
        (Advance(1), "NoOpenRound"),
        (chain.signed_execution(Unpause(task=1)), "TaskNotPaused"),
        (BookRound(1), "NothingToBook"),
        (Claim(1, 1), "NothingToClaim"),
        (Refund(1, node), "NothingToRefund"),
        (Withdraw(1, node), "NothingToWithdraw"),
    ):
        with pytest.raises(ContractRevertError) as refused:
            sign_call(chain.lane, call, chain.lane.next_nonce())
        assert refused.value.reason == reason
    assert (chain.reader.is_due(1), chain.reader.seats(1)) == (False, ())


def test_nonce_taken_by_another_transaction(chain: Chain) -> None:
    lane = chain.lane
    nonce = lane.next_nonce()
    late, first = (
        sign_call(lane, chain.signed_execution(admission(0)), nonce),
        sign_call(lane, chain.signed_execution(admission(1)), nonce),
    )
    lane.broadcast(first)
    chain.mine()
    with pytest.raises(NonceUsedError):
        lane.broadcast(late)
    assert lane.receipt(late.hash) is None


def test_relayer_sends_messages_signed_by_nodes(chain: Chain) -> None:
    node = NETWORKS[0].address
    chain.send(chain.signed_execution(admission(0)), chain.signed_execution(CreateTask(terms=TERMS)))
    approval = Approval(
        node=node,
        task=1,
        terms_digest=TERMS.digest,
        policy_digest=TERMS.spec_digest,
        nonce=0,
        expiry_unix_s=chain.reader.head().timestamp_unix_s + SECONDS_TILL_EXPIRY,
    )
    call = RelayApproval(approval, approval.sign(chain.deployment.tasks_domain, NETWORKS[0].key))
    chain.send(call)
    with pytest.raises(ContractRevertError, match="InvalidAccountNonce"):
        chain.send(call)
    rotation = Rotation(node=node, signer=NETWORKS[1].address, nonce=0, expiry_unix_s=approval.expiry_unix_s)
    signature = rotation.sign(chain.deployment.registry_domain, NETWORKS[0].key)
    chain.send(RelayRotation(rotation, signature))
    found = [each.event for each in chain.effects()]
    assert found[2:] == [
        Approved(1, node, TERMS.spec_digest, 0, approval.expiry_unix_s, call.signature),
        SignerRotated(node, rotation.signer, 0, rotation.expiry_unix_s, signature),
    ]
    assert chain.reader.seats(1) == (node,)


def test_task_is_paused_resumed_and_ended(chain: Chain) -> None:
    chain.send(
        *map(
            chain.signed_execution, (CreateTask(terms=TERMS), Pause(task=1), Unpause(task=1), Cancel(task=1))
        )
    )
    assert [each.event for each in chain.effects()[1:]] == [
        TaskPauseChanged(1, True),
        TaskPauseChanged(1, False),
        TaskCancelled(1),
        TaskEnded(1, chain.reader.head().timestamp_unix_s),
    ]
    with pytest.raises(ContractRevertError, match="TaskOver"):
        chain.send(chain.signed_execution(Pause(task=1)))


def test_blocks_link_and_unknown_ones_are_errors(chain: Chain) -> None:
    chain.mine()
    chain.mine()
    head = chain.reader.head()
    assert chain.reader.block(head.number) == head
    before = chain.reader.block(head.number - 1)
    assert head.parent_hash == before.hash
    assert head.timestamp_unix_s >= before.timestamp_unix_s
    for ask in (
        lambda: chain.reader.block(head.number + 50),
        lambda: chain.reader.events(head.number, head.number + 50),
    ):
        with pytest.raises(ChainError):
            ask()


def test_reorganisation_removes_events_and_receipts(chain: Chain) -> None:
    chain.mine()
    lane = chain.lane
    signed = sign_call(lane, chain.signed_execution(admission(0)), lane.next_nonce())
    lane.broadcast(signed)
    chain.mine()
    before = chain.reader.head()
    chain.reorganise(1)
    chain.mine()
    after = chain.reader.block(before.number)
    assert after.hash != before.hash
    events = chain.effects()
    # An RPC node may return the transaction to its mempool or drop it; the old block's events are gone either
    # way.
    assert all(indexed.block_hash != before.hash for indexed in events)
    receipt = lane.receipt(signed.hash)
    assert (receipt is None) == (not events)


def test_replacement_supersedes_an_underpriced_transaction(chain: Chain) -> None:
    lane = chain.lane
    nonce = lane.next_nonce()
    first = sign_call(lane, chain.signed_execution(admission(0)), nonce)
    lane.broadcast(first)
    assert lane.has_transaction(first.hash)
    chain.set_base_fee(4 * first.fees.max_wei)
    chain.mine()
    assert lane.receipt(first.hash) is None
    fees = replacement_fees(first.fees, lane.estimate_fees(), 10**15)
    assert fees is not None
    second = lane.sign_replacement(first, fees)
    lane.broadcast(second)
    chain.mine()
    receipt = lane.receipt(second.hash)
    assert receipt is not None
    assert lane.receipt(first.hash) is None
    assert chain.reader.block(receipt.block_number).hash == receipt.block_hash
    assert (lane.next_nonce(), lane.nonce_at(receipt.block_number - 1)) == (nonce + 1, nonce)
    assert len(chain.effects()) == 1


def test_batch_of_only_refused_calls_sends_no_transaction(chain: Chain) -> None:
    reveal = Reveal(
        node=NETWORKS[0].address,
        task=1,
        round=1,
        context="0x" + "00" * 16,
        scores_micronats=(),
        salt="0x" + "00" * 32,
    )
    chain.send(chain.signed_execution(CreateTask(terms=TERMS)))
    lane = chain.lane
    batch = lane.sign_batch([RelayReveal(reveal)] * 2, lane.next_nonce())
    assert (batch.transaction, batch.taken) == (None, ())
    assert batch.refused == {0: "WrongPhase", 1: "WrongPhase"}
