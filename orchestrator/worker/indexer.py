"""The chain indexer: applies contract events to the projection and handles reorganisations."""

import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby

from contracts.protocol.events import NodeDismissed, SignerRotated
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.outbox.rules import mark_reorganised
from orchestrator.chain.ports import Block, ChainError, ChainReader, IndexedEvent
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement, translate_chain_event
from orchestrator.identity.revocation import revoke_node, revoke_replaced_signers

_IDLE_STEP_S = 30
_BATCH_BLOCKS = 500
_RECENT_BLOCKS = 10_000
"""Each of the latest blocks is read. Older ones are taken as final, and skipped if they have no events."""
_EVENTS_PER_TRANSACTION = 500
"""Limits how long indexing blocks other writers. One block's events are never split."""
RESTORED_AFTER_S = 60
"""If the head stays below the last indexed block for this long, the chain was restored to an earlier height.

Until then, the cause is assumed to be a lagging node behind a load balancer.
"""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class _Batch:
    """Blocks in ascending order, with their events."""

    events: Sequence[IndexedEvent]
    blocks: Sequence[Block]

    @property
    def last(self) -> Block:
        """The last block of the range."""
        return self.blocks[-1]


@dataclass
class Indexer:
    """Keeps the projection up to date with the chain's head.

    Args:
        database: Holds the projection.
        reader: Reads blocks and events.
        clock: Time source.
        first_block: The block in which the contracts were deployed.
        confirmations: Number of later blocks after which a block is final.
        until: If set, indexing stops at this block instead of the head.
        tracks_idle_time: The chain runs on this machine's clock and adds no blocks while idle. The last
            block's stored time, which the hub takes for the chain's time, then follows the clock.
    """

    database: Database
    reader: ChainReader
    clock: WallClock
    first_block: int
    confirmations: int
    until: Block | None = None
    tracks_idle_time: bool = False
    _lower_since_unix_s: int | None = field(default=None, init=False)

    def run_once(self) -> bool:
        """Apply new blocks to the hub's copy of on-chain state, and return whether anything changed.

        Blocks that a reorganisation removed are undone. Also publishes to the hub's event stream, revokes the
        credentials of dismissed nodes and replaced signing keys, and marks the hub's contract calls in
        removed blocks for rebroadcast.

        Raises:
            ChainError: The endpoint is unavailable, or the chain was reorganised during the read. The
                copy stays consistent.
        """
        head = self.until or self.reader.head()
        with self.database.read() as unit:
            last = unit[ProjectionRepository].last_block()
        if last is not None and head.number < last.number:
            if is_restored := self._stays_lower(last, head):
                self.rebuild()
            return is_restored
        self._lower_since_unix_s = None
        if last is None:
            if head.number < self.first_block:
                return False
        elif last.hash == head.hash:
            if self.tracks_idle_time and self.clock.now_unix_s() >= last.timestamp_unix_s + _IDLE_STEP_S:
                self.set_time(last, self.clock.now_unix_s())
            return False
        elif self.reader.block(last.number).hash != last.hash:
            self._rewind(last, head)
            return True
        for batch in self._read(last, head):
            for part in _split_batch(batch):
                self._apply(part, last)
                last = part.last
        return True

    def set_time(self, last: Block, unix_s: int) -> None:
        """Store the chain's time, unless ``last`` is no longer the last indexed block."""
        with self.database.write() as unit:
            if unit[ProjectionRepository].last_block() == last:
                final = max(last.number - self.confirmations, -1)
                unit[ProjectionRepository].set_last_block(replace(last, timestamp_unix_s=unix_s), final)

    def rebuild(self) -> None:
        """Rebuild the hub's copy of on-chain state from all contract events, in one database transaction.

        The resulting tables are identical unless the copy was wrong.

        Also revokes the credentials of dismissed nodes and replaced signing keys, marks the hub's contract
        calls in removed blocks for rebroadcast, and publishes a ``chain.reorganised`` event.

        Raises:
            ChainError: The endpoint is unavailable, or the chain was reorganised during the read.
        """
        head = self.until or self.reader.head()
        self._lower_since_unix_s = None
        logger.warning("rebuilding the projection from block %d", self.first_block)
        settled, newest = self._find_settled_blocks(self.first_block), head.number - _BATCH_BLOCKS
        batches = []
        for batch in self._read(None, head):
            # To save memory, keep only the blocks whose hashes or timestamps are needed later.
            needed = {batch.last.number, *(each.block_number for each in batch.events)}
            kept = [b for b in batch.blocks if b.number > newest or b.number in needed or b.number in settled]
            batches.append(_Batch(batch.events, kept))
        with self.database.write() as unit:
            unit[ProjectionRepository].clear()
            for batch in batches:
                self._project(unit, batch)
            # Old events are not replayed here: a network that was admitted again keeps its new credentials.
            for node in unit[ProjectionRepository].nodes():
                revoke_replaced_signers(unit, node.node, node.signer)
                if not node.admitted:
                    revoke_node(unit, node.node)
            self._reopen(unit, self.first_block, batches, head)

    def _find_settled_blocks(self, first_block: int) -> set[int]:
        """Return the blocks from ``first_block`` on in which a transaction of the outbox was mined."""
        with self.database.read() as unit:
            return {each.block_number or 0 for each in unit[OutboxRepository].settled_from_block(first_block)}

    def _stays_lower(self, last: Block, head: Block) -> bool:
        """Return whether the head has been below ``last`` for at least ``RESTORED_AFTER_S``."""
        now_unix_s = self.clock.now_unix_s()
        if self._lower_since_unix_s is None:
            self._lower_since_unix_s = now_unix_s
            logger.warning("the chain's head is %d, below block %d: waiting", head.number, last.number)
        return now_unix_s >= self._lower_since_unix_s + RESTORED_AFTER_S

    def _read(self, parent: Block | None, head: Block) -> Iterator[_Batch]:
        """Yield consistent batches from after ``parent`` (None: the deployment block) up to the head."""
        first_block = self.first_block if parent is None else parent.number + 1
        if old := range(first_block, head.number - max(_RECENT_BLOCKS, self.confirmations)):
            yield from self._read_old(old)
            parent, first_block = None, old.stop
        for first in range(first_block, head.number + 1, _BATCH_BLOCKS):
            batch = self._read_batch(first, min(first + _BATCH_BLOCKS - 1, head.number))
            if parent is not None and batch.blocks[0].parent_hash != parent.hash:
                raise ChainError("the chain was reorganised while it was read")
            parent = batch.last
            yield batch

    def _read_old(self, blocks: range) -> Iterator[_Batch]:
        """Yield batches that cover the blocks with events, or with a transaction of the outbox."""
        logger.info("searching blocks %d to %d for events", blocks[0], blocks[-1])
        numbers = self.reader.find_event_blocks(blocks[0], blocks[-1])
        numbers |= {number for number in self._find_settled_blocks(blocks[0]) if number in blocks}
        for _, group in groupby(sorted(numbers), lambda number: number // _BATCH_BLOCKS):
            nearby = list(group)
            logger.info("reading block %d of %d", nearby[0], blocks[-1])
            yield self._read_batch(nearby[0], nearby[-1])

    def _read_batch(self, first: int, number: int) -> _Batch:
        blocks = self.reader.blocks(first, number)
        events = _deduplicate(self.reader.events(first, number))
        hashes = {block.number: block.hash for block in blocks}
        is_mixed = any(each.block_hash != hashes[each.block_number] for each in events)
        if is_mixed or self.reader.block(number).hash != blocks[-1].hash:
            raise ChainError("the chain was reorganised while it was read")
        return _Batch(events, blocks)

    def _apply(self, batch: _Batch, last: Block | None) -> None:
        with self.database.write() as unit:
            if unit[ProjectionRepository].last_block() != last:
                raise ChainError("another worker indexed the same blocks")
            self._project_new(unit, batch)
            # The outbox may have seen a block that left the chain before it was indexed.
            hashes = {block.number: block.hash for block in batch.blocks}
            for intent in unit[OutboxRepository].settled_from_block(batch.blocks[0].number):
                known = hashes.get(intent.block_number or 0)
                if known is not None and intent.block_hash != known:
                    unit[OutboxRepository].save(
                        mark_reorganised(intent, self.clock.now_unix_s()), intent.status
                    )

    def _rewind(self, last: Block, head: Block) -> None:
        """Undo the reorganised blocks and apply their replacements, in one transaction."""
        fork = self._fork(last)
        if fork is None:
            logger.error("the chain reorganisation is deeper than the stored block hashes")
            self.rebuild()
            return
        depth = last.number - fork.number
        logger.warning("the chain was reorganised: %d blocks after block %d were removed", depth, fork.number)
        batches = list(self._read(fork, head))
        with self.database.write() as unit:
            if unit[ProjectionRepository].last_block() != last:
                raise ChainError("another worker indexed the same blocks")
            if fork.number < (unit[ProjectionRepository].final_block() or 0):
                logger.error("a reorganisation removed final blocks; raise the setting `confirmations`")
            unit[ProjectionRepository].rewind(fork.number)
            self._reopen(unit, fork.number + 1, batches, head)
            for batch in batches:
                self._project_new(unit, batch)

    def _fork(self, last: Block) -> Block | None:
        """Return the newest indexed block that is still on the chain, or None if no stored one is."""
        with self.database.read() as unit:
            hashes = unit[ProjectionRepository].block_hashes()
        blocks = (self.reader.block(number) for number in reversed(hashes) if number < last.number)
        return next((block for block in blocks if hashes.get(block.number) == block.hash), None)

    def _reopen(self, unit: UnitOfWork, first_number: int, batches: Sequence[_Batch], head: Block) -> None:
        """Mark intents in removed blocks for rebroadcast, and publish a ``chain.reorganised`` event."""
        now_unix_s = self.clock.now_unix_s()
        hashes = {block.number: block.hash for batch in batches for block in batch.blocks}
        gone = [
            intent
            for intent in unit[OutboxRepository].settled_from_block(first_number)
            if intent.block_hash != hashes.get(intent.block_number or 0)
        ]
        for intent in gone:
            unit[OutboxRepository].save(mark_reorganised(intent, now_unix_s), intent.status)
        facts = {"head": head.number, "reopened_intents": len(gone)}
        unit[StreamRepository].append(Announcement("chain.reorganised", facts=facts), now_unix_s)

    def _project(self, unit: UnitOfWork, batch: _Batch) -> None:
        ledger = unit[ProjectionRepository].ledger()
        times_unix_s = {block.number: block.timestamp_unix_s for block in batch.blocks}
        for indexed in batch.events:
            ledger.apply(indexed, times_unix_s[indexed.block_number])
        unit[ProjectionRepository].save(*ledger.versions)
        unit[ProjectionRepository].add_blocks(batch.blocks)
        unit[ProjectionRepository].set_last_block(batch.last, max(batch.last.number - self.confirmations, -1))

    def _project_new(self, unit: UnitOfWork, batch: _Batch) -> None:
        """Project new events, delete the credentials that they make invalid, and publish them."""
        self._project(unit, batch)
        for event in (indexed.event for indexed in batch.events):
            if isinstance(event, NodeDismissed):
                revoke_node(unit, event.node)
            elif isinstance(event, SignerRotated):
                revoke_replaced_signers(unit, event.node, event.signer)
            for announcement in translate_chain_event(event):
                unit[StreamRepository].append(announcement, self.clock.now_unix_s())
                logger.info("%s", _format_announcement(announcement))


def _split_batch(batch: _Batch) -> Iterator[_Batch]:
    """Split a batch at block boundaries into parts of about ``_EVENTS_PER_TRANSACTION`` events."""
    grouped = groupby(batch.events, lambda event: event.block_number)
    events_by_block = {number: list(group) for number, group in grouped}
    blocks, events = list[Block](), list[IndexedEvent]()
    for block in batch.blocks:
        blocks.append(block)
        events += events_by_block.get(block.number, ())
        if len(events) >= _EVENTS_PER_TRANSACTION or block is batch.last:
            yield _Batch(events, blocks)
            blocks, events = [], []


def _deduplicate(found: Sequence[IndexedEvent]) -> list[IndexedEvent]:
    """Return the events in chain order, without duplicates.

    Raises:
        ChainError: The endpoint returned the same log twice with different contents.
    """
    by_log: dict[tuple[str, str, int], IndexedEvent] = {}
    for indexed in found:
        log = (indexed.transaction_hash, indexed.block_hash, indexed.log_index)
        if by_log.setdefault(log, indexed) != indexed:
            place = f"log {indexed.log_index} of block {indexed.block_number}"
            raise ChainError(f"the RPC endpoint returned conflicting versions of {place}")
    return sorted(by_log.values(), key=lambda each: (each.block_number, each.log_index))


def _format_announcement(announcement: Announcement) -> str:
    subjects = {"task": announcement.task, "round": announcement.round, "node": announcement.node}
    fields = [f"{name} {value}" for name, value in subjects.items() if value is not None]
    fields += [f"{name} {value}" for name, value in announcement.facts.items()]
    return " ".join([announcement.kind, *fields])
