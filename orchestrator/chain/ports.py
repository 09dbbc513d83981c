"""The hub's interfaces to the chain: ``ChainReader``, ``TransactionLane``, and the types they exchange.

The projection and the outbox depend only on these types, not on JSON-RPC. The event classes are shared with
the other packages and live in ``contracts.protocol.events``.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from pydantic import ConfigDict

from collegium.common.chain.errors import ChainError as ChainError
from collegium.common.chain.errors import ContractRevertError as ContractRevertError
from collegium.common.chain.transactions import DEFAULT_MAX_FEE_WEI, FeeEstimate, Fees, SignedTransaction
from contracts.digests import Digest
from contracts.protocol.abi import ContractName
from contracts.protocol.events import ContractEvent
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
from contracts.protocol.phase import Phase


@dataclass(frozen=True)
class Block:
    """The header fields of a block that the hub uses."""

    number: int
    hash: str
    parent_hash: str
    timestamp_unix_s: int


@dataclass(frozen=True)
class IndexedEvent:
    """An event and its position on the chain; unique by (transaction_hash, block_hash, log_index)."""

    event: ContractEvent
    block_number: int
    block_hash: str
    transaction_hash: str
    log_index: int


# The contract calls that the hub sends, all from the relayer's account.


@dataclass(frozen=True)
class ExecuteAction:
    """Executes a governance action. ``file`` holds exactly the signatures to send."""

    file: GovernanceActionFile


@dataclass(frozen=True)
class AnchorEpoch:
    """Anchors the Merkle root of the audit log's rows ``first`` to ``last`` on chain."""

    root: str
    first: int
    last: int


@dataclass(frozen=True)
class RequestRound:
    """Opens a task's next round."""

    task: int


@dataclass(frozen=True)
class Advance:
    """Ends the current phase of a task's open round."""

    task: int


@dataclass(frozen=True)
class AnnounceEarlyEnd:
    """Starts the grace period that must precede `EndPhaseEarly`."""

    task: int
    round: int
    phase: Phase


@dataclass(frozen=True)
class EndPhaseEarly:
    """Ends a phase before its deadline, without the messages that are missing."""

    task: int
    round: int
    phase: Phase


@dataclass(frozen=True)
class Expire:
    """Ends a task that has played no round for too long, which frees its money."""

    task: int


@dataclass(frozen=True)
class FillBlock:
    """Changes nothing, but makes a chain without empty blocks add a block."""


@dataclass(frozen=True)
class BookRound:
    """Records a task's next closed round in the treasury and collects its fines."""

    task: int


@dataclass(frozen=True)
class Claim:
    """Pays a group its share of a finished task's pool."""

    task: int
    group: int


@dataclass(frozen=True)
class Withdraw:
    """Returns a node's collateral for a task."""

    task: int
    node: str


@dataclass(frozen=True)
class Refund:
    """Returns a funder's share of what a task did not pay out."""

    task: int
    funder: str


class _Relay:
    """A node's message that the hub relays. Each subclass is also the body of the request that submits it."""

    __pydantic_config__ = ConfigDict(extra="forbid")


@dataclass(frozen=True)
class RelayApproval(_Relay):
    """A node's signed approval of a task."""

    message: Approval
    signature: Signature


@dataclass(frozen=True)
class RelayRevocation(_Relay):
    """A node's signed revocation of its approval."""

    message: Revocation
    signature: Signature


@dataclass(frozen=True)
class RelayRotation(_Relay):
    """A node's signed change of its signing key."""

    message: Rotation
    signature: Signature


@dataclass(frozen=True)
class RelayProposal(_Relay):
    """A signed, sealed proposal. The hub keeps the two digests secret until the Training phase ends."""

    message: Proposal
    signature: Signature
    adapter_digest: Digest = field(repr=False)
    report_digest: Digest = field(repr=False)

    @property
    def opening(self) -> Opening:
        """The message that discloses the adapter and report digests, first submitted only as one hash."""
        header = self.message.model_dump(exclude={"seal"})
        return Opening(**header, adapter_digest=self.adapter_digest, report_digest=self.report_digest)


@dataclass(frozen=True)
class RelayOpening(_Relay):
    """The digests behind a sealed proposal. The seal authenticates them, so there is no signature."""

    message: Opening


@dataclass(frozen=True)
class RelayCommit(_Relay):
    """A voter's signed commitment to its scores."""

    message: Commit
    signature: Signature


@dataclass(frozen=True)
class RelayReveal(_Relay):
    """A voter's scores and salt. The commitment authenticates them, so there is no signature."""

    message: Reveal


@dataclass(frozen=True)
class RelayAttestation(_Relay):
    """A voter's signed attestation of the aggregate."""

    message: Attestation
    signature: Signature


NodeMessageCall = RelayApproval | RelayRevocation | RelayRotation
"""Messages that belong to no round. Each consumes one of the node's nonces."""
RoundMessageCall = RelayProposal | RelayOpening | RelayCommit | RelayReveal | RelayAttestation
TreasuryCall = BookRound | Claim | Withdraw | Refund
Call = (
    ExecuteAction
    | AnchorEpoch
    | RequestRound
    | Advance
    | AnnounceEarlyEnd
    | EndPhaseEarly
    | Expire
    | FillBlock
    | TreasuryCall
    | NodeMessageCall
    | RoundMessageCall
)


@dataclass(frozen=True)
class SignedBatch:
    """A transaction that carries several calls. Calls that are neither taken nor refused did not fit.

    Attributes:
        transaction: The signed transaction, or None if every call would revert.
        taken: The indices of the included calls.
        refused: The revert reason of each call that would revert, by index.
    """

    transaction: SignedTransaction | None
    taken: tuple[int, ...]
    refused: Mapping[int, str]


@dataclass(frozen=True)
class Receipt:
    """The outcome of a mined transaction.

    ``skipped`` maps the index of each call that a batch skipped to the name of the contract's error. The name
    is empty if the call ran out of gas.
    """

    transaction_hash: str
    block_number: int
    block_hash: str
    succeeded: bool
    gas_used: int
    skipped: Mapping[int, str] = field(default_factory=dict)


class ChainReader(Protocol):
    """Reads blocks, events, and the few contract states that no event reports."""

    def head(self) -> Block:
        """Return the latest block."""

    def block(self, number: int) -> Block:
        """Return the block with this number."""

    def blocks(self, first_block: int, last_block: int) -> Sequence[Block]:
        """Return the blocks of an inclusive range, each the parent of the next."""

    def events(self, first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        """Return all events of the deployment's contracts in an inclusive block range, in order."""

    def find_event_blocks(self, first_block: int, last_block: int) -> set[int]:
        """Return the numbers of the blocks with events in an inclusive range, without reading headers."""

    def is_due(self, task: int) -> bool:
        """Return whether a task's open round can move to its next phase in the next block."""

    def seats(self, task: int) -> tuple[str, ...]:
        """Return the addresses of the nodes that could be picked to train or vote if a round began now."""


class TransactionLane(Protocol):
    """Signs, broadcasts and tracks the transactions of one account, in nonce order."""

    @property
    def sender(self) -> str:
        """The address of the account that signs and pays for the transactions."""

    def next_nonce(self) -> int:
        """Return the account's next nonce, counting only mined transactions."""

    def nonce_at(self, block_number: int) -> int:
        """Return the account's next nonce as of the end of a block."""

    def sign_batch(self, calls: Sequence[Call], nonce: int) -> SignedBatch:
        """Bundle as many of the contract calls as fit into one transaction, set gas and fees, and sign it.

        A call that would revert now is left out with its reason. One that reverts when mined is skipped, and
        the receipt reports it. At least one call is included or reported as reverting. Only the messages of
        rounds can share a transaction; pass any other call alone.
        """

    def estimate_fees(self) -> FeeEstimate:
        """Return the current base fee and the suggested tip."""

    def sign_replacement(self, transaction: SignedTransaction, fees: Fees) -> SignedTransaction:
        """Sign the same transaction again, at the same nonce and with other fees."""

    def broadcast(self, transaction: SignedTransaction) -> None:
        """Send a signed transaction to the chain. Sending it twice is harmless.

        Raises:
            NonceUsedError: It can never be mined, because another transaction used its nonce.
        """

    def has_transaction(self, transaction_hash: str) -> bool:
        """Return whether the chain has the transaction, mined or pending."""

    def receipt(self, transaction_hash: str) -> Receipt | None:
        """Return a transaction's receipt, or None if it is not mined yet."""


CALLS: dict[type[Call], tuple[str, ContractName, str]] = {
    ExecuteAction: ("action", "Council", "execute"),
    AnchorEpoch: ("anchor", "Anchors", "anchor"),
    RequestRound: ("request_round", "Rounds", "requestRound"),
    Advance: ("advance", "Rounds", "advance"),
    AnnounceEarlyEnd: ("announce_early_end", "Rounds", "announceEarlyEnd"),
    EndPhaseEarly: ("end_phase_early", "Rounds", "endPhaseEarly"),
    Expire: ("expire", "Tasks", "expire"),
    FillBlock: ("fill_block", "Tasks", "taskCount"),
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
"""For each call type: its kind in the outbox, and the contract and function that take its fields."""


@dataclass(frozen=True)
class OutboxRules:
    """The outbox's settings for finality, fees and batching."""

    confirmations: int = 12
    """The number of later blocks after which a block counts as final."""
    stuck_after_s: int = 60
    """The timeout after which a pending or refused transaction is replaced with other fees."""
    max_fee_wei: int = DEFAULT_MAX_FEE_WEI
    """The most that a transaction offers per unit of gas."""
    max_batch_gas: int = 8_000_000
    """The limit on the summed gas estimates of the messages in one batch."""
