"""Reads blocks, events and contract state from the chain over JSON-RPC."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any

from collegium.common.chain.bindings import ContractReader, LogDecoder
from collegium.common.chain.client import TIMEOUT_S, EndpointPool, Rpc
from collegium.common.chain.logs import fetch_block_logs, iter_log_ranges, parse_position
from collegium.common.chain.values import parsing_response
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import EventDecoder, RelaySkipped, emitter_addresses
from orchestrator.chain.ports import Block, ChainError, IndexedEvent

_BATCH_BLOCKS = 100
"""The number of blocks whose headers and logs are held in memory at once."""


class RpcChainReader:
    """JSON-RPC implementation of ``ChainReader``. Creating it does no network I/O.

    Args:
        rpc: An endpoint's URL, or a pool of endpoints.
        deployment: The contracts' addresses and chain ID.
        timeout_s: The deadline of each request.
    """

    def __init__(self, rpc: str | EndpointPool, deployment: Deployment, timeout_s: float = TIMEOUT_S) -> None:
        self._rpc = Rpc(rpc, deployment.chain_id, timeout_s=timeout_s)
        self._pending = ContractReader(self._rpc, deployment.addresses, "pending")
        self._decoder = LogDecoder(deployment.addresses)
        self._emitters = emitter_addresses(deployment)
        self._deployment = deployment

    def head(self) -> Block:
        """Return the latest block."""
        return _parse_block(self._rpc.head())

    def block(self, number: int) -> Block:
        """Return the block with this number."""
        return self.blocks(number, number)[0]

    def blocks(self, first_block: int, last_block: int) -> Sequence[Block]:
        """Return the blocks of an inclusive range, each the parent of the next.

        Raises:
            ChainError: The endpoint lacks a block, or the chain reorganised during the read.
        """
        return _parse_linked_blocks(
            header for batch in self._batches(first_block, last_block) for header in batch
        )

    def events(self, first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        """Return all events of the deployment's contracts in an inclusive block range, in order.

        Raises:
            ChainError: The endpoint lacks a block, or the chain reorganised during the read.
        """
        found = []
        for headers in self._batches(first_block, last_block):
            _parse_linked_blocks(headers)
            for log in fetch_block_logs(self._rpc, self._emitters, headers):
                with parsing_response():
                    event = self._decoder.decode(log)
                    # Anyone can emit any number of RelaySkipped events, and they change no state. The outbox
                    # finds those of the hub's batches in their receipts.
                    if event is not None and not isinstance(event, RelaySkipped):
                        block, index = parse_position(log)
                        found.append(
                            IndexedEvent(event, block, log["blockHash"], log["transactionHash"], index)
                        )
        return found

    def find_event_blocks(self, first_block: int, last_block: int) -> set[int]:
        """Return the numbers of the blocks with events in an inclusive range, from the endpoint's log index.

        An omission is not detected, so the blocks must be too old for a lagging node to lack them.
        """
        topics = [EventDecoder(self._deployment).state_changing_topics]
        ranges = iter_log_ranges(self._rpc, self._emitters, topics, range(first_block, last_block + 1))
        return {int(log["blockNumber"], 16) for _, logs in ranges for log in logs}

    def is_due(self, task: int) -> bool:
        """Return whether a task's open round can move to its next phase in the next block."""
        with parsing_response():
            return self._pending.read(bool, "Rounds", "isDue", task)

    def seats(self, task: int) -> tuple[str, ...]:
        """Return the nodes that would take part if the task's next round were requested in the next block."""
        with parsing_response():
            return self._pending.read(tuple[str, ...], "Lens", "seatsOf", task)

    def _batches(self, first_block: int, last_block: int) -> Iterator[list[dict[str, Any]]]:
        for first in range(first_block, last_block + 1, _BATCH_BLOCKS):
            yield self._rpc.headers(range(first, min(first + _BATCH_BLOCKS, last_block + 1)))


@parsing_response()
def _parse_block(header: dict[str, Any]) -> Block:
    return Block(
        number=int(header["number"], 16),
        hash=header["hash"],
        parent_hash=header["parentHash"],
        timestamp_unix_s=int(header["timestamp"], 16),
    )


def _parse_linked_blocks(headers: Iterable[dict[str, Any]]) -> list[Block]:
    """Parse headers, and raise ``ChainError`` unless each block is the parent of the next."""
    blocks = [_parse_block(header) for header in headers]
    for below, above in pairwise(blocks):
        if above.parent_hash != below.hash:
            raise ChainError(f"the chain changed at block {above.number} while it was read")
    return blocks
