"""Reads blocks, events and facts from the chain."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any

from collegium.chain.bindings import ContractReader, LogDecoder
from collegium.chain.client import Rpc
from collegium.chain.logs import fetch_block_logs
from collegium.chain.values import parsing_response
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import RelaySkipped, emitter_addresses
from orchestrator.chain.ports import Block, ChainError, IndexedEvent

_BATCH_BLOCKS = 100
"""Blocks whose headers and logs are in memory at once."""


class RpcChainReader:
    """The ``ChainReader`` port over JSON-RPC."""

    def __init__(self, rpc: Rpc, deployment: Deployment) -> None:
        self._rpc = rpc
        self._pending = ContractReader(rpc, deployment.addresses, "pending")
        self._decoder = LogDecoder(deployment.addresses)
        self._emitters = emitter_addresses(deployment)

    def head(self) -> Block:
        """The newest block."""
        return _parse_block(self._rpc.head())

    def block(self, number: int) -> Block:
        """The block at a height."""
        return self.blocks(number, number)[0]

    def blocks(self, first_block: int, last_block: int) -> Sequence[Block]:
        """The blocks of a range, each the parent of the next.

        Raises:
            ChainError: the node lacks a block of the range, or the chain changed while it was read.
        """
        return _parse_linked_blocks(
            header for batch in self._batches(first_block, last_block) for header in batch
        )

    def events(self, first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        """All events of the deployment's contracts in a range of blocks, in their order.

        Raises:
            ChainError: the node lacks a block of the range, or the chain changed while it was read.
        """
        return [
            event for batch in self._batches(first_block, last_block) for event in self._read_events(batch)
        ]

    def is_due(self, task: int) -> bool:
        """Whether ``advance`` would move the task's open round in the next block."""
        with parsing_response():
            return self._pending.read(bool, "Rounds", "isDue", task)

    def seats(self, task: int) -> tuple[str, ...]:
        """Whom a request for the task's next round would seat in the next block."""
        with parsing_response():
            return self._pending.read(tuple[str, ...], "Lens", "seatsOf", task)

    def _batches(self, first_block: int, last_block: int) -> Iterator[list[dict[str, Any]]]:
        for first in range(first_block, last_block + 1, _BATCH_BLOCKS):
            yield self._rpc.headers(range(first, min(first + _BATCH_BLOCKS, last_block + 1)))

    def _read_events(self, headers: list[dict[str, Any]]) -> list[IndexedEvent]:
        _parse_linked_blocks(headers)
        found = map(self._indexed, fetch_block_logs(self._rpc, self._emitters, headers))
        return [event for event in found if event is not None]

    @parsing_response()
    def _indexed(self, log: dict[str, Any]) -> IndexedEvent | None:
        event = self._decoder.decode(log)
        if event is None or isinstance(event, RelaySkipped):
            # Anybody can cause those without end, and none changes anything. Of its own the lane reads them.
            return None
        return IndexedEvent(
            event=event,
            block_number=int(log["blockNumber"], 16),
            block_hash=log["blockHash"],
            transaction_hash=log["transactionHash"],
            log_index=int(log["logIndex"], 16),
        )


@parsing_response()
def _parse_block(header: dict[str, Any]) -> Block:
    return Block(
        number=int(header["number"], 16),
        hash=header["hash"],
        parent_hash=header["parentHash"],
        timestamp_unix_s=int(header["timestamp"], 16),
    )


def _parse_linked_blocks(headers: Iterable[dict[str, Any]]) -> list[Block]:
    """The blocks of these headers. Raises ChainError: one is not the parent of the next."""
    blocks = [_parse_block(header) for header in headers]
    for below, above in pairwise(blocks):
        if above.parent_hash != below.hash:
            raise ChainError(f"the chain changed at block {above.number} while it was read")
    return blocks
