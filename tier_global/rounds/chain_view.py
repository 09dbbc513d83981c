"""A node's read-only view of the contracts, through its own RPC endpoint."""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

from collegium.common.chain.client import Rpc
from collegium.common.chain.endpoint import Endpoint
from collegium.common.chain.errors import ChainError, ContractRevertError, RpcUnavailableError
from collegium.common.chain.logs import iter_log_ranges, parse_position
from collegium.common.chain.values import parse_bytes, parse_object, parse_quantity
from collegium.common.system.files import atomic_write
from contracts.protocol.abi import ContractName
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import Approved, InvalidLogError
from contracts.protocol.views import InvalidViewError, NodeView, RoundView, TaskView
from tier_global.errors import ChainRewrittenError, ChainUnavailableError, NodeRefusalError

_T = TypeVar("_T")


@dataclass(frozen=True)
class ChainCheckpoint:
    """The latest block that a node has seen on a hub's built-in chain, which never reorganises.

    Args:
        file: Holds the block's number and hash.
        is_read_only: Never write the file, which belongs to another process.
    """

    file: Path
    is_read_only: bool = False

    @property
    def is_lost(self) -> bool:
        """Whether the latest check, by any process, found that the chain has lost the block."""
        return self._marker.exists() and self.file.exists()

    @property
    def _marker(self) -> Path:
        return self.file.with_suffix(".lost")

    def reset(self) -> None:
        """Accept whatever history the next check finds."""
        self.file.unlink(missing_ok=True)
        self._marker.unlink(missing_ok=True)

    def check(self, rpc: Rpc) -> None:
        """Raise ``ChainRewrittenError`` unless the chain still has the block; then move on to its head."""
        seen = self.file.read_text(errors="replace") if self.file.exists() else None
        head = _identify_block(rpc.head())
        if seen is not None and head != seen:
            if not re.fullmatch("[0-9]+ 0x[0-9a-f]{64}", seen):
                raise ChainUnavailableError(f"{self.file} is damaged: delete it")
            number = int(seen.split()[0])
            block = rpc.request("eth_getBlockByNumber", hex(number), False)
            if block is None or _identify_block(block) != seen or int(head.split()[0]) <= number:
                with suppress(OSError):
                    self._marker.touch()
                raise ChainRewrittenError(
                    f"the hub's chain was rewritten or restored from a backup: it has lost block {seen}. "
                    "Ask the council why; to go on, run `collegium node revoke --accept-chain`"
                )
        with suppress(OSError):
            self._marker.unlink()
        if head != seen and not self.is_read_only:
            atomic_write(self.file, head.encode())


def _identify_block(block: object) -> str:
    header = parse_object(block, "block")
    digest = parse_bytes(header.get("hash"), "hash of a block", length=32)
    return f"{parse_quantity(header.get('number'), 'number of a block')} 0x{digest.hex()}"


class JsonRpcChainView:
    """The chain state that a node reads. Every method may raise ChainUnavailableError.

    Args:
        endpoint: The RPC endpoint, or its URL.
        deployment: The chain ID and contract addresses.
        retry_timeout_s: How long to retry while the endpoint does not respond.
        checkpoint: Checked after every read, if the chain is the hub's built-in one.
    """

    def __init__(
        self,
        endpoint: str | Endpoint,
        deployment: Deployment,
        retry_timeout_s: float = 0.0,
        checkpoint: ChainCheckpoint | None = None,
    ) -> None:
        # Imported late: web3 is slow to import, and several of a node's processes never read the chain.
        from collegium.common.chain.bindings import ContractReader

        self.rpc = Rpc(endpoint, deployment.chain_id, retry_timeout_s=retry_timeout_s)
        self.deployment = deployment
        self._views = ContractReader(self.rpc, deployment.addresses)
        self._checkpoint = checkpoint if deployment.has_builtin_chain else None

    def round(self, task: int, round_number: int) -> RoundView:
        """Return a round's state. Its phase is NONE if the round was never requested."""
        return self.read(RoundView, "Lens", "roundOf", task, round_number)

    def task(self, task: int) -> TaskView:
        """Return a task's state; raise NodeRefusalError if the task does not exist."""
        with self._reading():
            try:
                return self._views.task(task)
            except ContractRevertError as error:
                # Not every endpoint returns the revert reason.
                if error.reason == "TaskUnknown" or task > self._views.read(int, "Tasks", "taskCount"):
                    raise NodeRefusalError("no_task", f"there is no task {task} on chain") from error
                raise

    def approved_policy_digest(self, task: int, node: str) -> str:
        """Look up on chain the digest of the hospitals' policies under which a node last approved a task.

        Raises:
            NodeRefusalError: The node has never approved the task.
            ChainUnavailableError: The logs cannot be read.
        """
        from collegium.common.chain.bindings import LogDecoder, encode_topics

        topics = encode_topics("Tasks", "Approved", task=task, node=node)
        with self._reading():
            backwards = range(self.rpc.request_int("eth_blockNumber"), self.deployment.block - 1, -1)
            for _, logs in iter_log_ranges(self.rpc, [self.deployment.tasks], topics, backwards):
                if logs:
                    # An endpoint may return logs in any order.
                    event = LogDecoder({"Tasks": self.deployment.tasks}).decode(max(logs, key=parse_position))
                    if not isinstance(event, Approved):
                        raise ChainError("the RPC endpoint returned a log that was not requested")
                    return event.policy_digest
        raise NodeRefusalError("not_approved", f"the chain holds no approval of task {task} by {node}")

    def node(self, address: str) -> NodeView:
        """Return a node's entry in the Registry contract."""
        return self.read(NodeView, "Registry", "nodeOf", address)

    def clock_ahead_s(self) -> float:
        """Return how many seconds the local clock is ahead of the chain's (negative if behind)."""
        with translate_chain_errors():
            return self.rpc.clock_ahead_s()

    def read(self, kind: type[_T], contract: ContractName, function: str, *arguments: object) -> _T:
        """Call any view function of the contracts.

        Args:
            kind: The type to decode the result into.
            contract: The contract's name.
            function: The view function's name.
            *arguments: The function's arguments.

        Raises:
            ChainUnavailableError: The call failed or its result cannot be decoded.
        """
        with self._reading():
            return self._views.read(kind, contract, function, *arguments)

    @contextmanager
    def _reading(self) -> Iterator[None]:
        checkpoint = self._checkpoint
        with translate_chain_errors():
            try:
                yield
            except RpcUnavailableError:
                # The check would only wait for the endpoint a second time.
                checkpoint = None
                raise
            finally:
                # Also after a failure, which a rewritten history may have caused.
                if checkpoint is not None:
                    checkpoint.check(self.rpc)


@contextmanager
def translate_chain_errors() -> Iterator[None]:
    """Re-raise RPC and decoding errors in the block as ChainUnavailableError."""
    try:
        yield
    except (ChainError, InvalidLogError, InvalidViewError) as error:
        raise ChainUnavailableError(str(error)) from error
