"""Holds the stored projection against the chain, and replaces it by one that was read anew.

The chain is read into records of its own, a replica, while the hub goes on working. What was read stays in
the replica: who is killed on the way goes on from there.
"""

from dataclasses import dataclass, replace

from orchestrator.chain.ports import Block, ChainError
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.rows import first_difference
from orchestrator.common.errors import ConflictError
from orchestrator.database import Database
from orchestrator.database.lease.service import LeasedDatabase, WorkerLease
from orchestrator.worker.indexer import Indexer

_MAX_ATTEMPTS = 20


class Replica(Indexer):
    """The projection as a hub gets it that reads the chain from ``first_block`` on."""

    def follow(self, until: Block) -> None:
        """Read the chain up to a block. Raises ChainError; what was read is kept."""
        indexer = replace(self, until=until)
        last = _last_block(self.database)
        if last is not None and last.number > until.number:
            indexer.rebuild()
        else:
            indexer.run_once()
        if _last_block(self.database) != until:
            raise ChainError("the chain was reorganised while it was read")

    def block_at(self, number: int) -> Block | None:
        """The chain's block at a height; None above its head. Raises ChainError."""
        head = self.reader.head()
        return self.reader.block(number) if number <= head.number else None


@dataclass(frozen=True)
class ProjectionRepair:
    """The hub's projection, and a replica of it."""

    database: Database
    replica: Replica

    def first_difference(self) -> tuple[str | None, Block]:
        """The first row that is not what the chain says, if there is one, and up to where it was looked.

        Raises:
            ChainError: the chain does not answer, or moved while it was read.
            Conflict: it never stood still for long enough.
        """
        for _ in range(_MAX_ATTEMPTS):
            last = _last_block(self.database)
            until = self.replica.reader.head() if last is None else self.replica.block_at(last.number)
            if last is not None and (until is None or until.hash != last.hash):
                on_chain = None if until is None else until.hash
                return f"chain_cursor, id 1: hash is {last.hash!r}, and {on_chain!r} by the chain", last
            assert until is not None, "the head is a block"
            self.replica.follow(until)
            with self.database.read() as stored:
                if stored[ProjectionRepository].last_block() == last:
                    with self.replica.database.read() as unit:
                        return first_difference(
                            stored[ProjectionRepository].rows(), unit[ProjectionRepository].rows()
                        ), until
        raise ConflictError(
            "the projection moves on faster than the chain can be read here; ask again",
            code="projection_moves",
        )

    def rebuild(self, database: Database, lease: WorkerLease) -> Block:
        """Replace the projection by what the chain says; its last block.

        The chain is read while the worker works; only the end is done in its stead, under the lease, in one
        transaction. ``records`` are written to.

        Raises:
            ChainError: the chain does not answer, or moved while it was read.
            LeaseLostError: the worker took the lease back; nothing was changed.
        """
        if (last := self._last_block_on_chain()) is not None:
            self.replica.follow(last)
        with lease.seized():
            leased = LeasedDatabase(database, lease)
            if (last := self._last_block_on_chain()) is None:
                # Also what was mined on blocks that are gone has to be sent again: the indexer does both.
                reader = lease.renewed_by(self.replica.reader, "blocks", "events")
                replace(self.replica, database=leased, reader=reader).rebuild()
            else:
                # To the very block: what comes behind it has yet to be announced, by the worker.
                self.replica.follow(last)
                with self.replica.database.read() as unit, leased.write() as stored:
                    stored[ProjectionRepository].replace(unit[ProjectionRepository].rows())
            found = _last_block(self.database)
        if found is None:
            raise ChainError("the chain has no block of the deployment yet")
        return found

    def _last_block_on_chain(self) -> Block | None:
        """The last indexed block as the chain has it; None where there is none, or it has left the chain."""
        last = _last_block(self.database)
        block = None if last is None else self.replica.block_at(last.number)
        return block if last is not None and block is not None and block.hash == last.hash else None


def _last_block(database: Database) -> Block | None:
    with database.read() as unit:
        return unit[ProjectionRepository].last_block()
