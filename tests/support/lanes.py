"""Signing and sending of single calls, for tests that use a lane without the outbox."""

from collegium.common.chain.transactions import SignedTransaction
from orchestrator.chain.ports import Call, ContractRevertError, Receipt, TransactionLane
from tests.support.waiting import until


def sign_call(lane: TransactionLane, call: Call, nonce: int) -> SignedTransaction:
    """Return the transaction of one call, or raise ``ContractRevertError`` if the lane refuses it."""
    batch = lane.sign_batch([call], nonce)
    if batch.transaction is None:
        raise ContractRevertError(batch.refused[0])
    return batch.transaction


def wait_for_receipt(lane: TransactionLane, transaction: SignedTransaction) -> Receipt:
    """Wait until a transaction is mined, and return its receipt."""
    until(lambda: lane.receipt(transaction.hash) is not None)
    receipt = lane.receipt(transaction.hash)
    assert receipt is not None
    return receipt


def send_call(lane: TransactionLane, call: Call) -> None:
    """Send one call and wait until it has succeeded. Raises ``ContractRevertError`` like ``sign_call``."""
    lane.broadcast(transaction := sign_call(lane, call, lane.next_nonce()))
    assert wait_for_receipt(lane, transaction).succeeded, call
