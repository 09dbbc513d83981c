"""The questions to the projection, answered from its documents; a statement or few for each."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import asdict
from functools import cached_property

from sqlalchemy import delete, insert, select, update
from sqlalchemy.orm import Session

from orchestrator.database.document_kinds import Label, documents_of, key_of
from orchestrator.database.documents import DocumentStore
from orchestrator.database.projection_models import BLOCKS, CURSOR, PROJECTION_TABLES
from orchestrator.database.projection_rows import insert_rows, read_rows
from orchestrator.domain.chain import Block
from orchestrator.domain.projection_rows import ProjectionRow
from orchestrator.domain.records import RewardLine
from orchestrator.domain.state import (
    ApprovalState,
    NodeState,
    Projected,
    RegistryState,
    RoundState,
    SlashState,
    TaskState,
)

KEPT_BLOCKS = 256
"""Blocks that can be gone back to; a reorganisation that goes deeper has the chain read from the start."""
_NAMING = (Label.SPEC, Label.GENESIS, Label.PROPOSED, Label.REPORTED, Label.DISCLOSED)
"""Every artifact that the chain names has one of these: a parent is a genesis or an aggregate."""


class ProjectionRepository:
    """The chain's state as last indexed; may be dropped and built again."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._documents = DocumentStore(session)

    @cached_property
    def _cursor(self) -> tuple[Block | None, int | None]:
        row = self._session.execute(select(CURSOR)).first()
        if row is None:
            return None, None
        return Block(row.number, row.hash, row.parent_hash, row.timestamp_unix_s), row.final_number

    def last_block(self) -> Block | None:
        """The last indexed block."""
        return self._cursor[0]

    def final_block(self) -> int | None:
        """The height up to which the indexed blocks are final; None before the first was indexed."""
        return self._cursor[1]

    def set_last_block(self, block: Block, final_block: int) -> None:
        """Remember how far the chain is indexed, and how far that is final."""
        row = {"id": 1, **asdict(block), "final_number": final_block}
        self._session.execute(insert(CURSOR) if self.last_block() is None else update(CURSOR), row)
        self._cursor = block, final_block

    def add_blocks(self, blocks: Sequence[Block]) -> None:
        """Keep the hashes of the newest indexed blocks, and forget what it takes to go back to older ones."""
        hashes = [{"number": block.number, "hash": block.hash} for block in blocks[-KEPT_BLOCKS:]]
        self._session.execute(insert(BLOCKS), hashes)
        too_old = blocks[-1].number - KEPT_BLOCKS
        self._session.execute(delete(BLOCKS).where(BLOCKS.c.number <= too_old))
        self._documents.prune(too_old)

    def block_hashes(self) -> dict[int, str]:
        """The kept hashes, by height in ascending order."""
        rows = self._session.execute(select(BLOCKS).order_by(BLOCKS.c.number))
        return {row.number: row.hash for row in rows}

    def clear(self) -> None:
        """Forget everything that came from the chain."""
        for table in PROJECTION_TABLES:
            self._session.execute(delete(table))
        self._cursor = None, None

    def rows(self) -> Iterator[ProjectionRow]:
        """Everything that came from the chain, by table and key."""
        return read_rows(self._session)

    def replace(self, rows: Iterable[ProjectionRow]) -> None:
        """Forget everything that came from the chain, and keep these rows instead."""
        self.clear()
        insert_rows(self._session, rows)
        del self._cursor

    def save(self, *states: Projected) -> None:
        """Keep each as its version of its ``changed_block``; versions of one thing come oldest first."""
        self._documents.save(document for state in states for document in documents_of(state))

    def rewind(self, block_number: int) -> None:
        """Undo what was saved of the blocks above one whose hash is kept."""
        self._session.execute(delete(BLOCKS).where(BLOCKS.c.number > block_number))
        self._documents.rewind(block_number)

    def registry(self) -> RegistryState | None:
        """The registry; None before the first block was indexed."""
        return self._documents.get(RegistryState, key_of())

    def node(self, node: str) -> NodeState | None:
        """A node by its address."""
        return self.nodes_of((node,)).get(node)

    def nodes(self) -> list[NodeState]:
        """All nodes, by address."""
        return self._documents.find(NodeState)

    def nodes_of(self, addresses: Collection[str]) -> dict[str, NodeState]:
        """The nodes of some addresses, as far as there are any."""
        return {state.node: state for state in self._documents.of_keys(NodeState, map(key_of, addresses))}

    def nodes_after(self, node: str | None, limit: int) -> list[NodeState]:
        """The nodes after an address, or the first ones, by address."""
        return self._documents.find(NodeState, after=key_of(node or ""), limit=limit)

    def slash(self, slash: int) -> SlashState | None:
        """A slash by its number."""
        return self._documents.get(SlashState, key_of(slash))

    def slashes(self) -> list[SlashState]:
        """All slashes, by number."""
        return self._documents.find(SlashState)

    def slashes_after(
        self, slash: int, limit: int, *, task: int | None, node: str | None
    ) -> list[SlashState]:
        """The slashes after a number, by number, of a task or a node where one is named."""
        labels = {Label.TASK: task, Label.NODE: node}
        return self._documents.find(SlashState, labels, after=key_of(slash), limit=limit)

    def slashes_of_rounds(self, task: int, round_numbers: Iterable[int]) -> list[SlashState]:
        """The slashes for faults in a few of a task's rounds, by number."""
        return self._documents.with_any(
            SlashState, Label.ROUND, [key_of(task, each) for each in round_numbers]
        )

    def slashes_of_task(self, task: int) -> list[SlashState]:
        """The slashes for faults in a task's rounds, by number."""
        return self._documents.find(SlashState, {Label.TASK: task})

    def task(self, task: int) -> TaskState | None:
        """A task by its number."""
        return self._documents.get(TaskState, key_of(task))

    def tasks(self) -> list[TaskState]:
        """All tasks, by number."""
        return self._documents.find(TaskState)

    def tasks_after(self, task: int, limit: int) -> list[TaskState]:
        """The tasks after a number, by number."""
        return self._documents.find(TaskState, after=key_of(task), limit=limit)

    def tasks_of_spec(self, spec_digest: str) -> list[TaskState]:
        """The tasks on chain with that spec, by number."""
        return self._documents.find(TaskState, {Label.SPEC: spec_digest})

    def round(self, task: int, round_number: int) -> RoundState | None:
        """A round by task and number."""
        return self._documents.get(RoundState, key_of(task, round_number))

    def rounds(self, task: int) -> list[RoundState]:
        """A task's rounds, by number."""
        return self._documents.find(RoundState, under=key_of(task))

    def rounds_after(self, task: int, round_number: int, limit: int) -> list[RoundState]:
        """A task's rounds after a number, by number."""
        return self._documents.find(
            RoundState, under=key_of(task), after=key_of(task, round_number), limit=limit
        )

    def final_rounds_after(self, task: int, round_number: int, limit: int) -> list[RoundState]:
        """The final rounds of all tasks after (task, round), by task and round."""
        keys = self._documents.keys_with(Label.MODEL, after=key_of(task, round_number), limit=limit)
        return self._documents.of_keys(RoundState, keys)

    def final_round_of(self, aggregate_digest: str) -> RoundState | None:
        """The first final round, by task and number, that ended with an aggregate."""
        return next(iter(self._documents.find(RoundState, {Label.MODEL: aggregate_digest}, limit=1)), None)

    def rewards_after(
        self, key: tuple[int, int, str], limit: int, *, task: int | None, node: str | None
    ) -> list[RewardLine]:
        """The rewards after (task, round, node in lower case), of a task or a node where one is named."""
        under = None if task is None else key_of(task)
        return self._documents.find(
            RewardLine, {Label.NODE: node}, under=under, after=key_of(*key), limit=limit
        )

    def count_rounds(self) -> dict[str, int]:
        """How many rounds are in which phase, by the phase's label."""
        keys = [key_of(task.task, task.rounds_requested) for task in self.tasks() if task.has_open_round]
        still_open = Counter(state.phase.label for state in self._documents.of_keys(RoundState, keys))
        return {**still_open, **self._documents.count(Label.CLOSED)}

    def accepted_digests(self, task: int) -> frozenset[str]:
        """Adapters that final rounds of a task accepted."""
        return self._documents.values_of(Label.ACCEPTED, under=key_of(task))

    def approvals(self, task: int) -> dict[str, ApprovalState]:
        """Each node's last approval of a task, taken back since or not."""
        return {state.node: state for state in self._documents.find(ApprovalState, {Label.TASK: task})}

    def approved_policies(self, node: str) -> frozenset[str]:
        """The policies under which a node ever approved tasks, by digest."""
        return self._documents.values_of(Label.POLICY, under=key_of(node))

    def digest_is_named(self, digest: str) -> bool:
        """Whether the chain names the digest in any way."""
        return any(self._documents.keys_by_label(_NAMING, digest).values())

    def digest_is_public(self, digest: str) -> bool:
        """Whether the chain names the digest in a way that makes its artifact readable by all.

        A task's spec or genesis, which the council names. What nodes name: a proposal or its report once
        the round's proposal phase is over, or an aggregate; but no adapter that is a proposal in a round
        whose proposal phase is not over, because a node could name it elsewhere to read it early.
        """
        keys = self._documents.keys_by_label(_NAMING, digest)
        is_proposed_now = bool(keys[Label.PROPOSED] - keys[Label.DISCLOSED])
        return bool(
            keys[Label.SPEC] or keys[Label.GENESIS] or (keys[Label.DISCLOSED] and not is_proposed_now)
        )
