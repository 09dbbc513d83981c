"""The chain as the control plane sees it: blocks with events, calls, and the two ports to read and to send.

The events themselves are everybody's (``contracts.protocol.events``). An adapter translates JSON-RPC to these types;
the projection and the outbox know nothing else of a chain.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from pydantic import ConfigDict

from collegium.chain.errors import ChainError as ChainError
from collegium.chain.errors import ContractRevertError as ContractRevertError
from collegium.chain.transactions import DEFAULT_MAX_FEE_WEI, FeeEstimate, Fees, SignedTransaction
from contracts.digests import Digest
from contracts.protocol.abi import ContractName
from contracts.protocol.events import Event
from contracts.protocol.governance_actions import GovernanceActionFile
from contracts.protocol.messages import (
    Approval,
    Attestation,
    Commit,
    Opening,
    Proposal,
    Reveal,
    Revocation,
    Rotation,
    Signature,
)


@dataclass(frozen=True)
class Block:
    """One block of the chain."""

    number: int
    hash: str
    parent_hash: str
    timestamp_unix_s: int


@dataclass(frozen=True)
class IndexedEvent:
    """An event and where it lies; unique by (transaction_hash, block_hash, log_index)."""

    event: Event
    block_number: int
    block_hash: str
    transaction_hash: str
    log_index: int


# Calls, one per transaction that the hub sends; all from the relayer's account.


@dataclass(frozen=True)
class ExecuteAction:
    """An order of the council, with just the signatures that are sent."""

    file: GovernanceActionFile


@dataclass(frozen=True)
class AnchorEpoch:
    root: str
    first: int
    last: int


@dataclass(frozen=True)
class RequestRound:
    task: int


@dataclass(frozen=True)
class Advance:
    task: int


@dataclass(frozen=True)
class BookRound:
    task: int


@dataclass(frozen=True)
class Claim:
    task: int
    group: int


@dataclass(frozen=True)
class Withdraw:
    task: int
    node: str


@dataclass(frozen=True)
class Refund:
    task: int
    funder: str


class _Relay:
    """What a node signs. Each is also the body of the request that hands it in."""

    __pydantic_config__ = ConfigDict(extra="forbid")


@dataclass(frozen=True)
class RelayApproval(_Relay):
    message: Approval
    signature: Signature


@dataclass(frozen=True)
class RelayRevocation(_Relay):
    message: Revocation
    signature: Signature


@dataclass(frozen=True)
class RelayRotation(_Relay):
    message: Rotation
    signature: Signature


@dataclass(frozen=True)
class RelayProposal(_Relay):
    """A signed seal. The digests behind it stay at the hub, secret, until Training is over."""

    message: Proposal
    signature: Signature
    adapter_digest: Digest = field(repr=False)
    report_digest: Digest = field(repr=False)

    @property
    def opening(self) -> Opening:
        """What is to open its seal."""
        header = self.message.model_dump(exclude={"seal"})
        return Opening(**header, adapter_digest=self.adapter_digest, report_digest=self.report_digest)


@dataclass(frozen=True)
class RelayOpening(_Relay):
    message: Opening


@dataclass(frozen=True)
class RelayCommit(_Relay):
    message: Commit
    signature: Signature


@dataclass(frozen=True)
class RelayReveal(_Relay):
    message: Reveal


@dataclass(frozen=True)
class RelayAttestation(_Relay):
    message: Attestation
    signature: Signature


NodeMessageCall = RelayApproval | RelayRevocation | RelayRotation
"""Messages without a round: each uses up one of the node's nonces."""
RoundMessageCall = RelayProposal | RelayOpening | RelayCommit | RelayReveal | RelayAttestation
TreasuryCall = BookRound | Claim | Withdraw | Refund
Call = (
    ExecuteAction | AnchorEpoch | RequestRound | Advance | TreasuryCall | NodeMessageCall | RoundMessageCall
)


@dataclass(frozen=True)
class SignedBatch:
    """A transaction that carries several calls, and what became of each, by its place in the request.

    What is neither taken nor refused did not fit. ``transaction`` None: every call was refused.
    """

    transaction: SignedTransaction | None
    taken: tuple[int, ...]
    refused: Mapping[int, str]


@dataclass(frozen=True)
class Receipt:
    """What became of a mined transaction; ``skipped`` has the reason of each call that a batch left out.

    The reason is the name of the contract's error, empty where the call gave none: it ran out of gas.
    """

    transaction_hash: str
    block_number: int
    block_hash: str
    succeeded: bool
    gas_used: int
    skipped: Mapping[int, str] = field(default_factory=dict)


class ChainReader(Protocol):
    """Reads blocks, events and the few facts that are not in an event."""

    def head(self) -> Block:
        """The newest block."""

    def block(self, number: int) -> Block:
        """The block at a height."""

    def blocks(self, first_block: int, last_block: int) -> Sequence[Block]:
        """The blocks of a range, each the parent of the next."""

    def events(self, first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        """All events of the deployment's contracts in a range of blocks, in their order."""

    def is_due(self, task: int) -> bool:
        """Whether ``advance`` would move the task's open round in the next block."""

    def seats(self, task: int) -> tuple[str, ...]:
        """Whom a request for the task's next round would seat now."""


class TransactionLane(Protocol):
    """One sending account: signs, broadcasts and follows its transactions, one nonce after the other."""

    @property
    def sender(self) -> str:
        """The account's address."""

    def next_nonce(self) -> int:
        """The account's nonce counting transactions that are mined."""

    def nonce_at(self, block_number: int) -> int:
        """The account's next nonce as of the end of a block."""

    def sign(self, call: Call, nonce: int) -> SignedTransaction:
        """Estimate, price and sign a call.

        Raises:
            ContractRevertError: the contract would revert.
        """

    def sign_batch(self, calls: Sequence[RoundMessageCall], nonce: int) -> SignedBatch:
        """Estimate, price and sign one transaction that carries as many of the calls as may share one.

        A call that the contract refuses now is left out, with its reason; one that it refuses when the
        transaction is mined is skipped there, and the receipt says so. At least one is taken or refused.
        """

    def market(self) -> FeeEstimate:
        """What the next block asks for a unit of gas."""

    def replacement(self, transaction: SignedTransaction, fees: Fees) -> SignedTransaction:
        """The same transaction at the same nonce, signed for other fees."""

    def broadcast(self, transaction: SignedTransaction) -> None:
        """Hand a signed transaction to the chain; handing it twice is harmless.

        Raises:
            NonceUsedError: it can never be mined, because another transaction took its nonce.
        """

    def knows(self, transaction_hash: str) -> bool:
        """Whether the chain has the transaction, mined or waiting."""

    def receipt(self, transaction_hash: str) -> Receipt | None:
        """The receipt, or None while the transaction is not mined."""


CALLS: dict[type[Call], tuple[str, ContractName, str]] = {
    ExecuteAction: ("action", "Council", "execute"),
    AnchorEpoch: ("anchor", "Anchors", "anchor"),
    RequestRound: ("request_round", "Rounds", "requestRound"),
    Advance: ("advance", "Rounds", "advance"),
    BookRound: ("book", "Treasury", "book"),
    Claim: ("claim", "Treasury", "claim"),
    Withdraw: ("withdraw", "Treasury", "withdraw"),
    Refund: ("refund", "Treasury", "refund"),
    RelayApproval: ("approval", "Tasks", "approve"),
    RelayRevocation: ("revocation", "Tasks", "revoke"),
    RelayRotation: ("rotation", "Registry", "rotate"),
    RelayProposal: ("proposal", "Rounds", "propose"),
    RelayOpening: ("opening", "Rounds", "open"),
    RelayCommit: ("commit", "Rounds", "commit"),
    RelayReveal: ("reveal", "Rounds", "reveal"),
    RelayAttestation: ("attestation", "Rounds", "attest"),
}
"""Of each call: its kind in the outbox, and the contract and function whose arguments its fields are."""


@dataclass(frozen=True)
class OutboxRules:
    """How the outbox treats its transactions."""

    confirmations: int = 12
    """Blocks on top of a block that make it final."""
    stuck_after_s: int = 60
    """How long a transaction may wait before it is replaced, if the fees outgrew it."""
    max_fee_wei: int = DEFAULT_MAX_FEE_WEI
    """The most that a transaction offers for a unit of gas."""
    max_batch_gas: int = 8_000_000
    """The gas by estimate that the messages in one batch may use."""
