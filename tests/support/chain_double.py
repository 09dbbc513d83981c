"""An in-memory chain for the hub's ports, with blocks, nonces, a transaction pool and reorganisations.

Its contracts are the Python reference, which the differential test checks against the Solidity. Only the test
mines blocks, so it controls what happens between steps. The first block creates the council.
`MemoryConsortium` scripts tasks and rounds on it.
"""

import json
from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from collegium.common.chain.errors import NonceUsedError
from collegium.common.chain.transactions import FeeEstimate, Fees, SignedTransaction
from contracts.digests import sha256_digest
from contracts.protocol.events import ContractEvent, CouncilChanged
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.settlement import sort_addresses
from contracts.protocol.signatures import derive_address
from orchestrator.chain import ports as chain
from orchestrator.chain.outbox.rules import call_kind, decode_call, encode_call
from orchestrator.chain.ports import (
    Block,
    Call,
    ChainError,
    IndexedEvent,
    Receipt,
    SignedBatch,
)
from tests.chain.evm import FUNDERS, HELPER, RevertError
from tests.chain.reference import Reference, require
from tests.support.orchestrator_rig import (
    COLLATERAL,
    COUNCIL_KEYS,
    DEPLOYMENT,
    FIRST_BLOCK_UNIX_S,
    THRESHOLD,
)

BLOCK_S = 1
GAS = 21_000
TIP_WEI = 8
MAX_IN_A_BATCH = 3
MEMBERS = sort_addresses(map(derive_address, COUNCIL_KEYS))
_FUNCTIONS = {
    "approval": "approve",
    "revocation": "revoke",
    "rotation": "rotate",
    "opening": "open",
    "attestation": "attest",
}
"""Contract function names for the call kinds whose names differ."""
_T = TypeVar("_T")


class _Contracts(Reference):
    """The contract state at one block. It also acts as the chain that the reference reads."""

    deployment = DEPLOYMENT

    def __init__(self) -> None:
        super().__init__(self, MEMBERS, THRESHOLD, COLLATERAL)
        self.block = self.fork = self.now_unix_s = 0
        self.account_nonces: dict[str, int] = {}
        self.anchored: list[chain.AnchorEpoch] = []
        self.seed: str | None = None
        """If set, the block hash that the draw reads."""

    def block_hash(self, number: int) -> str:
        return self.seed or sha256_digest(f"{number} {self.fork}".encode())

    def copy(self) -> "_Contracts":
        """Return an independent copy. It shares the immutable values, which `deepcopy` would be slow on."""
        state = _copy_with_containers(self)
        state._chain = state
        state.tasks = {number: _copy_with_containers(task) for number, task in self.tasks.items()}
        for task in state.tasks.values():
            task.rounds = [_copy_with_containers(each) for each in task.rounds]
        return state

    def call(self, call: Call) -> None:
        """Execute a call. On RevertError, nothing but the events has changed."""
        match call:
            case chain.ExecuteAction(file):
                signers = sort_addresses(file.signatures)
                self.execute(file.action, signers, tuple(file.signatures[each] for each in signers))
            case chain.AnchorEpoch(_, first, last):
                behind = self.anchored[-1].last + 1 if self.anchored else first
                require(first == behind and 0 < first <= last, "RowsOutOfOrder")
                self.anchored.append(call)
            case chain.RelayProposal():
                self.propose(call.message, call.signature)
            case _:
                kind = call_kind(call)
                getattr(self, _FUNCTIONS.get(kind, kind))(*vars(call).values())


def _copy_with_containers(original: _T) -> _T:
    """Copy an object and its lists, sets and dicts, but not their items."""
    copied = copy(original)
    for name, value in vars(original).items():
        if isinstance(value, list | set | dict):
            setattr(copied, name, value.copy())
    return copied


@dataclass(frozen=True)
class _Mined:
    """A block, its events and receipts, and the state after it."""

    block: Block
    events: tuple[IndexedEvent, ...]
    receipts: tuple[Receipt, ...]
    state: _Contracts


class ChainDouble:
    """The in-memory chain, which is also its ``ChainReader``."""

    def __init__(self) -> None:
        self._pool: dict[tuple[str, int], SignedTransaction] = {}
        self._fork = self._signed = 0
        block_zero = Block(0, sha256_digest(b"genesis"), sha256_digest(b"nothing"), FIRST_BLOCK_UNIX_S)
        self._blocks = [_Mined(block_zero, (), (), _Contracts())]
        self.broken = False
        """Whether every request fails, as with a node that is down."""
        self.refuses_tasks = False
        """Whether all terms are invalid."""
        self.base_fee_wei = 100
        """The base fee of the next blocks."""
        self.starves_batches = False
        """Whether the last call of a batch runs out of gas."""

    # --- the reader

    def head(self) -> Block:
        self._require_up()
        return self._blocks[-1].block

    def block(self, number: int) -> Block:
        return self._mined(number).block

    def blocks(self, first_block: int, last_block: int) -> Sequence[Block]:
        return [self.block(number) for number in range(first_block, last_block + 1)]

    def events(self, first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        return [
            event for number in range(first_block, last_block + 1) for event in self._mined(number).events
        ]

    def find_event_blocks(self, first_block: int, last_block: int) -> set[int]:
        """The blocks of a range that have events."""
        return {each.block_number for each in self.events(first_block, last_block)}

    def is_due(self, task: int) -> bool:
        state = self._pending()
        return task in state.tasks and state.is_due(state.tasks[task].latest)

    def seats(self, task: int) -> tuple[str, ...]:
        state = self._pending()
        return state.next_seats(state.tasks[task]) if task in state.tasks else ()

    # --- what a test does

    @property
    def state(self) -> _Contracts:
        """The state after the newest block."""
        return self._blocks[-1].state

    @property
    def pool_size(self) -> int:
        """How many transactions wait."""
        return len(self._pool)

    @property
    def all_events(self) -> list[ContractEvent]:
        """Every event of the chain as it is."""
        return [indexed.event for mined in self._blocks for indexed in mined.events]

    def mine(self, blocks: int = 1, seconds: int = BLOCK_S) -> None:
        """Make blocks; transactions of the pool go into the first."""
        for _ in range(blocks):
            self._append(self._next(seconds))

    def reorganise(self, depth: int) -> None:
        """Replace the newest blocks by empty ones, and forget their transactions."""
        self.restore(depth)
        self.mine(depth + 1)

    def restore(self, depth: int) -> None:
        """Go back to an earlier height, as a chain from a backup does."""
        del self._blocks[-depth:]
        self._fork += 1
        self._pool.clear()

    def forget_pool(self) -> None:
        """Lose the transactions that wait, as a node that restarts does."""
        self._pool.clear()

    def use_nonce(self, sender: str) -> None:
        """Consume a nonce, as if another program had sent a transaction from the account."""
        self.state.account_nonces[sender] = self.state.account_nonces.get(sender, 0) + 1

    def send(self, call: Call, sender: str = FUNDERS[0]) -> None:
        """Mine a block with a third party's call ahead of the pool's. Raises RevertError."""
        self.transact(lambda state: state.call(call), BLOCK_S, sender)

    def transact(self, change: Callable[[_Contracts], None], seconds: int, sender: str) -> None:
        """Like ``send``, for a function that calls the contracts, in a block ``seconds`` after the last."""
        self._append(self._next(seconds, change, sender))

    # --- inside, and for lanes

    def _require_up(self) -> None:
        if self.broken:
            raise ChainError("the node is down")

    def _mined(self, number: int) -> _Mined:
        self._require_up()
        if not 0 <= number < len(self._blocks):
            raise ChainError(f"block {number} is not known")
        return self._blocks[number]

    def _pending(self) -> _Contracts:
        self._require_up()
        return self._next(BLOCK_S).state

    def _append(self, mined: _Mined) -> None:
        self._blocks.append(mined)
        for place, transaction in list(self._pool.items()):
            if any(each.transaction_hash == transaction.hash for each in mined.receipts):
                del self._pool[place]

    def _next(
        self, seconds: int, first: Callable[[_Contracts], None] = lambda _: None, sender: str = FUNDERS[0]
    ) -> _Mined:
        """Build the next block without appending it."""
        last = self._blocks[-1]
        state, number, now_unix_s = (
            last.state.copy(),
            last.block.number + 1,
            last.block.timestamp_unix_s + seconds,
        )
        state.block, state.fork, state.now_unix_s, state.sender = number, self._fork, now_unix_s, sender
        block_hash = sha256_digest(f"{self._fork} {last.block.hash}".encode())
        if number == DEPLOYMENT.block:
            state.events.append(CouncilChanged(MEMBERS, THRESHOLD))
            state.name_helper(HELPER)
        first(state)
        hashes, receipts = [sha256_digest(block_hash.encode())] * len(state.events), []
        for (account, nonce), transaction in sorted(self._pool.items()):
            if transaction.fees.max_wei >= self.base_fee_wei and nonce == state.account_nonces.get(
                account, 0
            ):
                state.account_nonces[account] = nonce + 1
                calls = [decode_call(*each) for each in json.loads(transaction.raw)["calls"]]
                receipt = Receipt(transaction.hash, number, block_hash, True, GAS * len(calls))
                if len(calls) == 1:
                    receipts.append(replace(receipt, succeeded=not self._refusals(state, account, calls)))
                else:
                    starved = {len(calls) - 1: ""} if self.starves_batches else {}
                    refused = self._refusals(state, account, calls[: len(calls) - len(starved)])
                    receipts.append(replace(receipt, skipped=refused | starved))
                hashes += [transaction.hash] * (len(state.events) - len(hashes))
        events = tuple(
            IndexedEvent(event, number, block_hash, hashes[at], at) for at, event in enumerate(state.events)
        )
        state.events = []
        return _Mined(Block(number, block_hash, last.block.hash, now_unix_s), events, tuple(receipts), state)

    def _refusals(self, state: _Contracts, sender: str, calls: Sequence[Call]) -> dict[int, str]:
        """Execute calls, and return the revert reasons by call index."""
        state.sender, refused = sender, {}
        for place, call in enumerate(calls):
            events_before = len(state.events)
            creates = isinstance(call, chain.ExecuteAction) and isinstance(call.file.action.call, CreateTask)
            try:
                require(not (creates and self.refuses_tasks), "InvalidTerms")
                state.call(call)
            except RevertError as error:
                del state.events[events_before:]
                refused[place] = str(error)
        return refused


@dataclass(frozen=True)
class LaneDouble:
    """``TransactionLane`` of one account."""

    chain: ChainDouble
    sender: str = HELPER

    def next_nonce(self) -> int:
        return self.nonce_at(len(self.chain._blocks) - 1)

    def nonce_at(self, block_number: int) -> int:
        return self.chain._mined(block_number).state.account_nonces.get(self.sender, 0)

    def has_transaction(self, transaction_hash: str) -> bool:
        waits = any(each.hash == transaction_hash for each in list(self.chain._pool.values()))
        return waits or self.receipt(transaction_hash) is not None

    def sign_batch(self, calls: Sequence[Call], nonce: int) -> SignedBatch:
        refused = self.chain._refusals(self.chain._pending(), self.sender, calls)
        taken = tuple(place for place in range(len(calls)) if place not in refused)[:MAX_IN_A_BATCH]
        if not taken:
            return SignedBatch(None, (), refused)
        # As with real fees, signing the same call again gives other bytes.
        self.chain._signed += 1
        written = [(call_kind(calls[place]), encode_call(calls[place])) for place in taken]
        fields = {"nonce": nonce, "signed": self.chain._signed, "calls": written}
        return SignedBatch(
            _priced(fields, Fees(2 * self.chain.base_fee_wei + TIP_WEI, TIP_WEI)), taken, refused
        )

    def estimate_fees(self) -> FeeEstimate:
        self.chain._require_up()
        return FeeEstimate(self.chain.base_fee_wei, TIP_WEI)

    def sign_replacement(self, transaction: SignedTransaction, fees: Fees) -> SignedTransaction:
        return _priced(json.loads(transaction.raw), fees)

    def broadcast(self, transaction: SignedTransaction) -> None:
        if self.receipt(transaction.hash) is not None:
            return
        if transaction.nonce < self.next_nonce():
            raise NonceUsedError(f"nonce {transaction.nonce} is used")
        known = self.chain._pool.get((self.sender, transaction.nonce), transaction)
        if known != transaction and not _may_replace(transaction.fees, known.fees):
            raise ChainError("replacement transaction underpriced")
        self.chain._pool[self.sender, transaction.nonce] = transaction

    def receipt(self, transaction_hash: str) -> Receipt | None:
        self.chain._require_up()
        receipts = (receipt for mined in self.chain._blocks for receipt in mined.receipts)
        return next((each for each in receipts if each.transaction_hash == transaction_hash), None)


def _priced(fields: dict[str, Any], fees: Fees) -> SignedTransaction:
    raw = json.dumps(fields | vars(fees)).encode()
    return SignedTransaction(sha256_digest(raw), raw, fields["nonce"], fees)


def _may_replace(offered: Fees, present: Fees) -> bool:
    """Return whether both fees are at least 12.5% higher."""
    pairs = ((offered.max_wei, present.max_wei), (offered.tip_wei, present.tip_wei))
    return all(8 * more >= 9 * less for more, less in pairs)
