"""A durable chain: every block is appended to a journal, which is replayed at each start.

The journal has one line of JSON per block, beginning with the genesis block.
"""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

from pydantic import BaseModel, ValidationError

from collegium.common.cli.output import CommandError
from collegium.common.system.files import try_lock
from deploy.hub.builtin_chain.anvil import Anvil, run_anvil

_BALANCE_WEI = 10**27
_MAX_FREE_BYTES = 2_048
"""Keeps a node from padding the journal. About twice a transaction that reveals 16 scores."""

IsFree = Callable[[dict[str, Any]], bool]
"""Tells whether an account without currency may send a transaction, which is given as in JSON-RPC."""


class Genesis(BaseModel):
    """The journal's first line: when the chain began, and the accounts that can pay for gas."""

    time_unix_s: int
    funded: tuple[str, ...]


class _Block(BaseModel):
    time_unix_s: int
    transaction: str | None
    hash: str
    has_base_fee: bool = True
    """Only the blocks of version 0.2.0 have one."""


def build_error(message: str, code: int = -32602) -> dict[str, Any]:
    """Return a JSON-RPC error response without an ID."""
    return {"jsonrpc": "2.0", "id": None, "error": {"code": code, "message": message}}


def read_journal(file: Path) -> bytes:
    """Return a journal's complete lines. An incomplete last one was never acknowledged."""
    data = file.read_bytes()
    return data[: data.rfind(b"\n") + 1]


class JournaledChain:
    """A chain that shows no block before it is on disk. Thread-safe.

    After any failure, memory may be ahead of the journal, so every later call raises ``OSError``.

    Args:
        anvil: An EVM that has replayed the journal.
        journal: The journal, positioned at its end.
        is_free: Selects the calls that need no currency. The chain has no base fee, so only this keeps
            unauthenticated clients from filling it. Such a call is mined only if it emits an event.
    """

    def __init__(self, anvil: Anvil, journal: BinaryIO, is_free: IsFree) -> None:
        self._anvil, self._journal, self._is_free, self._lock = anvil, journal, is_free, threading.Lock()
        self._failure: BaseException | None = None
        head = anvil.request("eth_getBlockByNumber", "latest", False)
        self._now_unix_s, self._is_head_empty = int(head["timestamp"], 16), not head["transactions"]

    def read(self, method: str, *parameters: object) -> dict[str, Any]:
        """Return the JSON-RPC response to a request that changes nothing."""
        with self._locked():
            return self._anvil.exchange(method, *parameters)

    def send(self, transaction: str) -> dict[str, Any]:
        """Mine a signed transaction at once or reject it, and return the JSON-RPC response."""
        with self._locked():
            response = self._anvil.exchange("eth_sendRawTransaction", transaction)
            if "error" in response:
                return response
            if problem := self._find_problem(response["result"], len(transaction) // 2):
                self._anvil.request("anvil_dropAllTransactions")
                return build_error(problem)
            self._append(transaction)
            return response

    def seal(self) -> None:
        """Mine an empty block unless the last one is empty: a round's seed is the block after its request."""
        with self._locked():
            if not self._is_head_empty:
                self._append(None)

    def _find_problem(self, transaction_hash: str, size_bytes: int) -> str | None:
        """Return why the transaction in Anvil's pool must not be mined, or None."""
        fields = self._anvil.request("eth_getTransactionByHash", transaction_hash)
        is_funded = int(self._anvil.request("eth_getBalance", fields["from"], "latest"), 16) > 0
        # Before the pending block is requested, because that executes the transaction.
        if not is_funded and (size_bytes > _MAX_FREE_BYTES or not self._is_free(fields)):
            return "insufficient funds: only a node's calls in a round are free"
        pending = self._anvil.request("eth_getBlockByNumber", "pending", False)
        if not pending["transactions"]:
            return "the transaction cannot be mined now: check its nonce and its fee"
        if not is_funded and not int(pending["logsBloom"], 16):
            return "the call would fail, and only a successful one is free"
        return None

    @contextmanager
    def _locked(self) -> Iterator[None]:
        with self._lock:
            if self._failure is not None:
                raise OSError(f"the built-in chain has stopped: {self._failure}")
            try:
                # Deadlines pass in the pending block, so they need no empty blocks.
                self._now_unix_s = max(self._now_unix_s, int(time.time()))
                self._anvil.request("evm_setNextBlockTimestamp", self._now_unix_s)
                _waive_base_fee(self._anvil)
                yield
            except BaseException as error:
                self._failure = error
                raise

    def _append(self, transaction: str | None) -> None:
        block = _Block(
            time_unix_s=self._now_unix_s, transaction=transaction, hash=_mine(self._anvil), has_base_fee=False
        )
        self._journal.write(block.model_dump_json().encode() + b"\n")
        self._journal.flush()
        os.fsync(self._journal.fileno())
        self._is_head_empty = transaction is None


@contextmanager
def open_chain(file: Path, is_free: IsFree = lambda _: False) -> Iterator[JournaledChain]:
    """Lock and replay a journal, and yield its chain. `JournaledChain` describes ``is_free``.

    Raises:
        CommandError: The journal is missing, in use or damaged, or Anvil does not start.
    """
    if not file.exists():
        raise CommandError(f"the chain's journal {file} is missing: restore a backup", code="damaged_chain")
    with file.open("ab") as journal:
        if not try_lock(journal):
            raise CommandError("another process is running the chain: try again shortly", code="hub_runs")
        first, _, rest = (data := read_journal(file)).partition(b"\n")
        damaged = f"the chain's journal {file} is damaged: move it away, and restore a backup"
        try:
            genesis = Genesis.model_validate_json(first)
            blocks = [_Block.model_validate_json(line) for line in rest.splitlines()]
        except ValidationError as error:
            raise CommandError(damaged, code="damaged_chain") from error
        with run_anvil(genesis.time_unix_s) as anvil:
            for address in genesis.funded:
                anvil.request("anvil_setBalance", address, hex(_BALANCE_WEI))
            for number, block in enumerate(blocks, start=1):
                anvil.exchange("evm_setNextBlockTimestamp", block.time_unix_s)
                if not block.has_base_fee:
                    _waive_base_fee(anvil)
                if block.transaction is not None:
                    anvil.exchange("eth_sendRawTransaction", block.transaction)
                if _mine(anvil) != block.hash:
                    raise CommandError(f"block {number} has another hash, so {damaged}", code="damaged_chain")
            journal.truncate(len(data))
            os.fsync(journal.fileno())
            yield JournaledChain(anvil, journal, is_free)


def _waive_base_fee(anvil: Anvil) -> None:
    anvil.request("anvil_setNextBlockBaseFeePerGas", "0x0")


def _mine(anvil: Anvil) -> str:
    anvil.request("evm_mine")
    return str(anvil.request("eth_getBlockByNumber", "latest", False)["hash"])
