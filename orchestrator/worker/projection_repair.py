"""Verifies the stored projection against the chain, and rebuilds it.

The chain is indexed into a separate database, the replica, while the hub keeps running. The replica is
persistent, so an interrupted repair resumes where it stopped.
"""

from dataclasses import dataclass, replace

from collegium.common.web.errors import ConflictError
from orchestrator.chain.ports import Block, ChainError
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.rows import first_difference
from orchestrator.database import Database
from orchestrator.database.lease import LeasedDatabase, WorkerLease
from orchestrator.worker.indexer import Indexer

_MAX_ATTEMPTS = 20


class Replica(Indexer):
    """An indexer that builds a fresh projection in a separate database."""

    def follow(self, until: Block) -> None:
        """Update this separate copy of the projection to the chain's state at the block `until`.

        Raises:
            ChainError: The chain is unavailable, or was reorganised meanwhile. Progress so far is kept.
        """
        indexer = replace(self, until=until)
        last = _last_block(self.database)
        if last is not None and last.number > until.number:
            indexer.rebuild()
        else:
            indexer.run_once()
        if self.tracks_idle_time and (indexed := _last_block(self.database)) is not None:
            self.set_time(indexed, until.timestamp_unix_s)
        if _last_block(self.database) != until:
            raise ChainError("the chain was reorganised while it was read")

    def block_at(self, number: int) -> Block | None:
        """Return the chain's block at this height, or None if the height is above the head."""
        head = self.reader.head()
        return self.reader.block(number) if number <= head.number else None


@dataclass(frozen=True)
class ProjectionRepair:
    """Compares the hub's projection with a replica, or replaces it with the replica."""

    database: Database
    replica: Replica

    def first_difference(self) -> tuple[str | None, Block]:
        """Compare the projection with the chain.

        Returns:
            A description of the first differing row, or None, and the last block that was compared.

        Raises:
            ChainError: The endpoint is unavailable, or the chain was reorganised during the read.
            ConflictError: The projection kept changing, so no consistent comparison was possible.
        """
        for _ in range(_MAX_ATTEMPTS):
            last = _last_block(self.database)
            until = self.replica.reader.head() if last is None else self.replica.block_at(last.number)
            if last is not None and (until is None or until.hash != last.hash):
                on_chain = None if until is None else until.hash
                return f"chain_cursor, id 1: hash is {last.hash!r}, but {on_chain!r} on chain", last
            assert until is not None, "the head is a block"
            if self.replica.tracks_idle_time and last is not None:
                until = replace(until, timestamp_unix_s=max(until.timestamp_unix_s, last.timestamp_unix_s))
            self.replica.follow(until)
            with self.database.read() as stored:
                if stored[ProjectionRepository].last_block() == last:
                    with self.replica.database.read() as unit:
                        return first_difference(
                            stored[ProjectionRepository].rows(), unit[ProjectionRepository].rows()
                        ), until
        raise ConflictError(
            "the projection changed too quickly to be compared with the chain; try again",
            code="projection_moves",
        )

    def rebuild(self, database: Database, lease: WorkerLease) -> Block:
        """Replace the projection with one freshly read from the chain, and return its last block.

        The worker keeps running while the chain is read. It is locked out only for the final swap, which is
        one transaction.

        Args:
            database: The hub's database, opened for writing.
            lease: The expiring lock that the active worker holds. It is taken over for the swap.

        Raises:
            ChainError: The endpoint is unavailable, or the chain was reorganised during the read.
            LeaseLostError: The worker took the lease back; nothing was changed.
        """
        if (last := self._last_block_on_chain()) is not None:
            self.replica.follow(last)
        with lease.seized():
            leased = LeasedDatabase(database, lease)
            if (last := self._last_block_on_chain()) is None:
                # Intents mined in removed blocks must be sent again too; the indexer's rebuild does both.
                reader = lease.with_renewal(self.replica.reader, "blocks", "events")
                replace(self.replica, database=leased, reader=reader).rebuild()
            else:
                # Stop at exactly this block, because the worker still has to publish the events of later
                # ones.
                self.replica.follow(last)
                with self.replica.database.read() as unit, leased.write() as stored:
                    stored[ProjectionRepository].replace(unit[ProjectionRepository].rows())
            found = _last_block(self.database)
        if found is None:
            raise ChainError("the chain has not reached the deployment block yet")
        return found

    def _last_block_on_chain(self) -> Block | None:
        """Return the last indexed block if it is still on the chain, else None."""
        last = _last_block(self.database)
        block = None if last is None else self.replica.block_at(last.number)
        return block if last is not None and block is not None and block.hash == last.hash else None


def _last_block(database: Database) -> Block | None:
    with database.read() as unit:
        return unit[ProjectionRepository].last_block()
