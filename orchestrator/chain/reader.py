"""Reads blocks, events and facts from the chain.

Logs are fetched by block hash. Asked for a range, a node that lags behind (one of several behind a
balancer, say) answers with an empty list and no error, and events would be lost in silence; asked for
the hash of a block it does not have, it must refuse. All logs of a block are asked for and held against the
bloom filter in its header, so that a node that drops or invents one is noticed.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from typing import Any

from contracts.deployment import Deployment
from contracts.events import EventDecoder, RelaySkipped
from contracts.views import Views
from orchestrator.chain.bloom import bloom_of, emitters, with_logs_of
from orchestrator.chain.connection import Connection, translated_errors
from orchestrator.chain.ports import Block, ChainError, IndexedEvent

_BATCH_BLOCKS = 100
"""Blocks asked for in one HTTP request."""


class Web3ChainReader:
    """The ``ChainReader`` port over JSON-RPC."""

    def __init__(self, connection: Connection, deployment: Deployment) -> None:
        self._connection = connection
        self._pending = Views(deployment, partial(connection.call, block="pending"))
        self._decoder = EventDecoder(deployment)
        self._ours = emitters(deployment)

    def head(self) -> Block:
        """The newest block."""
        header = self._connection.ask("eth_getBlockByNumber", "latest", False)
        if header is None:
            raise ChainError("the RPC endpoint knows no block")
        return _block_of(header)

    def block(self, number: int) -> Block:
        """The block at a height."""
        return self.blocks(number, number)[0]

    def blocks(self, first_block: int, last_block: int) -> Sequence[Block]:
        """The blocks of a range, each the parent of the next.

        Raises:
            ChainError: the node lacks a block of the range, or the chain changed while it was read.
        """
        return _linked(header for batch in self._batches(first_block, last_block) for header in batch)

    def events(self, first_block: int, last_block: int) -> Sequence[IndexedEvent]:
        """All events of the deployment's contracts in a range of blocks, in their order.

        Raises:
            ChainError: the node lacks a block of the range, or the chain changed while it was read.
        """
        return [event for batch in self._batches(first_block, last_block) for event in self._events_of(batch)]

    def is_due(self, task: int) -> bool:
        """Whether ``advance`` would move the task's open round in the next block."""
        with translated_errors():
            return self._pending.read(bool, "Rounds", "isDue", task)

    def seats(self, task: int) -> tuple[str, ...]:
        """Whom a request for the task's next round would seat in the next block."""
        with translated_errors():
            return self._pending.read(tuple[str, ...], "Lens", "seatsOf", task)

    def _batches(self, first_block: int, last_block: int) -> Iterator[list[dict[str, Any]]]:
        for first in range(first_block, last_block + 1, _BATCH_BLOCKS):
            yield self._connection.headers(first, min(first + _BATCH_BLOCKS - 1, last_block))

    def _events_of(self, headers: list[dict[str, Any]]) -> list[IndexedEvent]:
        # A log that cannot be read is an unusable answer, like any other ValueError.
        with translated_errors():
            _linked(headers)
            ours = with_logs_of(self._ours, headers)
            answers = self._connection.batch(
                [("eth_getLogs", [{"blockHash": each["hash"]}]) for each in ours]
            )
            for header, logs in zip(ours, answers, strict=True):
                _require_whole(header, logs, self._ours)
            found = (self._indexed(log) for logs in answers for log in logs)
            return [event for event in found if event is not None]

    def _indexed(self, log: dict[str, Any]) -> IndexedEvent | None:
        topics = [bytes.fromhex(topic[2:]) for topic in log["topics"]]
        event = self._decoder.decode(log["address"], topics, bytes.fromhex(log["data"][2:]))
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


@translated_errors()
def _block_of(header: dict[str, Any]) -> Block:
    return Block(
        number=int(header["number"], 16),
        hash=header["hash"],
        parent_hash=header["parentHash"],
        timestamp_unix_s=int(header["timestamp"], 16),
    )


def _linked(headers: Iterable[dict[str, Any]]) -> list[Block]:
    """The blocks of these headers. Raises ChainError: one is not the parent of the next."""
    blocks = [_block_of(header) for header in headers]
    for below, above in pairwise(blocks):
        if above.parent_hash != below.hash:
            raise ChainError(f"the chain changed at block {above.number} while it was read")
    return blocks


def _require_whole(header: dict[str, Any], logs: list[dict[str, Any]], ours: Collection[str]) -> None:
    """Refuse logs that are not those of the block. Raises ChainError.

    Some chains have logs of their own system that the block's filter lacks.
    """
    number, bloom = int(header["number"], 16), int(header["logsBloom"], 16)
    indices = [int(log["logIndex"], 16) for log in logs]
    known = [log for log in logs if log["address"].lower() in ours or bloom_of([log]) & ~bloom == 0]
    if indices != list(range(len(logs))) or bloom_of(known) != bloom:
        raise ChainError(f"the RPC endpoint's logs of block {number} contradict the block's bloom filter")
