"""Signing of single calls, for tests that use a lane without the outbox."""

from collegium.common.chain.transactions import SignedTransaction
from orchestrator.chain.ports import Call, ContractRevertError, TransactionLane


def sign_call(lane: TransactionLane, call: Call, nonce: int) -> SignedTransaction:
    """Return the transaction of one call, or raise ``ContractRevertError`` if the lane refuses it."""
    batch = lane.sign_batch([call], nonce)
    if batch.transaction is None:
        raise ContractRevertError(batch.refused[0])
    return batch.transaction
