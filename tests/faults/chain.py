"""The fault suite's chain: Anvil with manual mining, snapshots and reorganisations."""

import gzip
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from tests.chain.anvil import Anvil, running_anvil, start_anvil
from tests.chain.consortium import PAYER

CHAIN_DEADLINE_S = 30.0
_ORDER = ("--order", "fifo")


@dataclass
class Chain:
    """A chain on which, with automatic mining off, only ``seal`` mines blocks."""

    anvil: Anvil
    _saved: int = 0

    def rpc(self, method: str, *parameters: object) -> Any:
        """Make a JSON-RPC call and return its result."""
        return self.anvil.rpc(method, *parameters)

    def head(self) -> int:
        """Return the latest block number."""
        return self.anvil.head()

    def seal(self, blocks: int = 1) -> None:
        """Mine blocks with the pending transactions."""
        self.rpc("anvil_mine", hex(blocks))

    def waiting(self) -> int:
        """Return the number of transactions in the pool."""
        status = self.rpc("txpool_status")
        return int(status["pending"], 16) + int(status["queued"], 16)

    def send(self, address: str, data: bytes) -> None:
        """Send a transaction from an account that does not belong to the hub, and mine it."""
        sent = self.rpc("eth_sendTransaction", {"from": PAYER, "to": address, "data": "0x" + data.hex()})
        self.seal()
        self.anvil.wait_for_success(sent)

    def reorganise(self, depth: int) -> None:
        """Replace the newest blocks with empty ones."""
        self.rpc("anvil_reorg", depth, [])

    def transactions(self, first_block: int) -> list[tuple[dict[str, Any], dict[str, Any]]]:
        """Every transaction from a block on, with its receipt."""
        found = []
        for number in range(first_block, self.head() + 1):
            block = self.rpc("eth_getBlockByNumber", hex(number), True)
            receipts = {
                each["transactionHash"]: each for each in self.rpc("eth_getBlockReceipts", hex(number))
            }
            found += [(each, receipts[each["hash"]]) for each in block["transactions"]]
        return found

    def save(self, folder: Path) -> Path:
        """Dump Anvil's state to a file. Pending transactions are not included."""
        self._saved += 1
        state = folder / f"chain-{self._saved}.json"
        state.write_bytes(gzip.decompress(bytes.fromhex(self.rpc("anvil_dumpState")[2:])))
        return state

    def mark(self) -> str:
        """Take a snapshot for ``revert_to``."""
        return str(self.rpc("evm_snapshot"))

    def revert_to(self, mark: str) -> str:
        """Revert to a snapshot, and return a new mark for the same state."""
        self.rpc("anvil_dropAllTransactions")
        assert self.rpc("evm_revert", mark)
        # Reverting consumes the snapshot.
        return self.mark()


class KillableChain(Chain):
    """An Anvil that can be killed and started again, on the same port, from what it had saved."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._process, anvil = start_anvil(self._log, *_ORDER)
        super().__init__(anvil)

    @property
    def _log(self) -> Path:
        return self._folder / "anvil.log"

    def kill(self) -> None:
        """Kill the node."""
        if self._process.poll() is not None:
            return  # already killed by a failed case; later cases need not fail too
        # Anvil's command only starts the binary.
        processes = psutil.Process(self._process.pid).children(recursive=True)
        for process in processes:
            process.kill()
        self._process.kill()
        self._process.wait()
        psutil.wait_procs(processes, timeout=CHAIN_DEADLINE_S)

    def start(self, state: Path) -> None:
        """Start the node again with what it had saved."""
        port = int(self.anvil.rpc_url.rpartition(":")[2])
        self._process, _ = start_anvil(self._log, *from_state(state), port=port)

    def mark(self) -> str:
        """Save the state to a file."""
        return str(self.save(self._folder))

    def revert_to(self, mark: str) -> str:
        """Start again from a saved state."""
        self.kill()
        self.start(Path(mark))
        return mark


def from_state(state: Path) -> tuple[str, ...]:
    """Return Anvil's arguments for resuming from a saved state."""
    return (*_ORDER, "--no-mining", "--load-state", str(state))


@contextmanager
def snapshot_chain(folder: Path) -> Iterator[Chain]:
    """Yield a chain that reverts through EVM snapshots, which is fast."""
    with running_anvil(folder / "anvil.log", *_ORDER) as anvil:
        yield Chain(anvil)


@contextmanager
def killable_chain(folder: Path) -> Iterator[KillableChain]:
    """A chain that can be killed."""
    chain = KillableChain(folder)
    try:
        yield chain
    finally:
        chain.kill()
