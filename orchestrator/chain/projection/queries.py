"""The questions to the projection, answered from its documents; a statement or few for each."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import asdict
from functools import cached_property
from typing import Literal

from sqlalchemy import delete, insert, select, update
from sqlalchemy.orm import Session

from contracts.protocol.phase import Phase
from orchestrator.chain.ports import Block
from orchestrator.chain.projection.document_kinds import Label
from orchestrator.chain.projection.documents import DocumentStore
from orchestrator.chain.projection.rows import ProjectionRow, insert_rows, read_rows
from orchestrator.chain.projection.rules import Ledger
from orchestrator.chain.projection.state import (
    ApprovalState,
    ConsentState,
    CouncilState,
    ExecutedAction,
    GroupState,
    NodeState,
    Projected,
    ResultState,
    RoundState,
    TaskState,
    build_key,
)
from orchestrator.chain.projection.tables import BLOCKS, CURSOR, PROJECTION_TABLES
from orchestrator.common.pagination import Key
from orchestrator.database import Repository

KEPT_BLOCKS = 256
"""Blocks that can be gone back to; a reorganisation that goes deeper has the chain read from the start."""
_FINAL = {Label.CLOSED: Phase.FINAL.label}


class ProjectionRepository(Repository):
    """The chain's state as last indexed; may be dropped and built again."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self._documents = DocumentStore(session)

    @cached_property
    def _cursor(self) -> tuple[Block | None, int | None]:
        row = self._session.execute(select(CURSOR)).first()
        if row is None:
            return None, None
        return Block(row.number, row.hash, row.parent_hash, row.timestamp_unix_s), row.final_number

    def keep_in_memory(self) -> None:
        """Council, nodes and tasks cost one statement from now on. For a unit that only reads."""
        self._documents.keep_in_memory(CouncilState, NodeState, TaskState)

    def last_block(self) -> Block | None:
        """The last indexed block."""
        return self._cursor[0]

    def final_block(self) -> int | None:
        """The height up to which the indexed blocks are final; None before the first was indexed."""
        return self._cursor[1]

    def is_final(self, state: Projected) -> bool:
        """Whether the last block that changed a value is final."""
        final = self.final_block()
        return final is not None and state.changed_block <= final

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
        self._documents.save(states)

    def rewind(self, block_number: int) -> None:
        """Undo what was saved of the blocks above one whose hash is kept."""
        self._session.execute(delete(BLOCKS).where(BLOCKS.c.number > block_number))
        self._documents.rewind(block_number)

    def ledger(self) -> Ledger:
        """A ledger that goes on from what is stored."""
        return Ledger(self._documents.get_many)

    def council(self) -> CouncilState | None:
        """The council; None before its creation was indexed."""
        return self._documents.get(CouncilState, build_key())

    def executed_actions(self, digests: Iterable[str]) -> dict[str, ExecutedAction]:
        """Those of some orders that were executed, by digest."""
        return {action.digest: action for action in self._documents.get_many(ExecutedAction, digests)}

    def node(self, node: str) -> NodeState | None:
        """A node by its address."""
        return self.get_nodes((node,)).get(node)

    def nodes(self, after: str = "", limit: int | None = None) -> list[NodeState]:
        """The nodes by address: all, or some after an address."""
        return self._documents.find(NodeState, after=build_key(after), limit=limit)

    def get_nodes(self, addresses: Collection[str]) -> dict[str, NodeState]:
        """The nodes of some addresses, as far as there are any."""
        return {state.node: state for state in self._documents.get_many(NodeState, map(build_key, addresses))}

    def group(self, group: int) -> GroupState | None:
        """Return a group, or None if no node was ever admitted to it."""
        return self._documents.get(GroupState, build_key(group))

    def consent(self, owner: str, member: str) -> ConsentState | None:
        """Return an owner's latest consent to a node's admission, which may be used or expired."""
        return self._documents.get(ConsentState, build_key(owner, member))

    def is_pay_held(self, group: int) -> bool:
        """Return whether the group's owner or payee is dismissed, so that the treasury refuses its claims."""
        state = self.group(group)
        nodes = self.get_nodes({state.owner, state.payee}) if state else {}
        return any(not node.admitted for node in nodes.values())

    def task(self, task: int) -> TaskState | None:
        """A task by its number."""
        return self._documents.get(TaskState, build_key(task))

    def tasks(self, after: int = 0, limit: int | None = None) -> list[TaskState]:
        """The tasks by number: all, or some after a number."""
        return self._documents.find(TaskState, after=build_key(after), limit=limit)

    def get_tasks(self, numbers: Collection[int]) -> dict[int, TaskState]:
        """The tasks of some numbers, as far as there are any."""
        return {state.task: state for state in self._documents.get_many(TaskState, map(build_key, numbers))}

    def find_tasks_by_spec(self, spec_digest: str) -> list[TaskState]:
        """The tasks on chain with that spec, by number."""
        return self._documents.find(TaskState, {Label.SPEC: spec_digest})

    def round(self, task: int, round_number: int) -> RoundState | None:
        """A round by task and number."""
        return self._documents.get(RoundState, build_key(task, round_number))

    def final_rounds(self, task: int) -> list[RoundState]:
        """A task's final rounds, by number: at most as many as its terms say."""
        return self._documents.find(RoundState, _FINAL, under=build_key(task))

    def rounds_after(self, task: int, round_number: int, limit: int) -> list[RoundState]:
        """A task's rounds after a number, by number."""
        return self._documents.find(
            RoundState, under=build_key(task), after=build_key(task, round_number), limit=limit
        )

    def newest_final_rounds(self, task: int | None, after: Key | None, limit: int) -> list[RoundState]:
        """The final rounds of all tasks or of one, newest first; those that follow (task, round) then."""
        under, key = None if task is None else build_key(task), None if after is None else build_key(*after)
        return self._documents.find_newest_page(
            RoundState, Label.CLOSED, Phase.FINAL.label, under=under, after=key, limit=limit
        )

    def find_final_round(self, aggregate_digest: str) -> RoundState | None:
        """The first final round, by task and number, that ended with an aggregate."""
        return next(iter(self._documents.find(RoundState, {Label.MODEL: aggregate_digest}, limit=1)), None)

    def result(self, task: int, round_number: int, node: str) -> ResultState | None:
        """What a round brought a node; None when that is nothing."""
        return self._documents.get(ResultState, build_key(task, round_number, node))

    def results(
        self, having: Literal["points", "fault"], after: Key, limit: int, task: int | None, node: str | None
    ) -> list[ResultState]:
        """The results after (task, round, node), of a task or a node where one is named."""
        labels, under = {Label.HAS: having, Label.NODE: node}, None if task is None else build_key(task)
        return self._documents.find(ResultState, labels, under=under, after=build_key(*after), limit=limit)

    def newest_faults(self, limit: int, task: int | None = None) -> list[ResultState]:
        """The newest results with a fault, newest first; of a task where one is named."""
        under = None if task is None else build_key(task)
        return self._documents.newest(ResultState, Label.HAS, "fault", under, limit)

    def newest_results(self, node: str, limit: int) -> list[ResultState]:
        """What the newest rounds brought a node, newest first."""
        return self._documents.newest(ResultState, Label.NODE, node, None, limit)

    def open_rounds(self) -> list[RoundState]:
        """The rounds that are not closed, by task."""
        keys = [build_key(task.task, task.rounds_requested) for task in self.tasks() if task.has_open_round]
        return self._documents.get_many(RoundState, keys) if keys else []

    def final_digests(self) -> dict[tuple[int, int], str]:
        """The aggregates of all final rounds, by task and round."""
        return {_task_and_round(key): digest for _, key, digest in self._documents.list_labels(Label.MODEL)}

    def proposal_rounds(self, nodes: Collection[str]) -> dict[tuple[str, int], dict[int, bool]]:
        """Return, by node and task, the rounds in which a node's proposal was opened.

        Each round maps to whether it is final and its aggregate includes that proposal.
        """
        found: dict[tuple[str, int], dict[int, bool]] = {}
        for label, key, node in self._documents.list_labels(Label.PROPOSED, Label.ACCEPTED, values=nodes):
            task, number = _task_and_round(key)
            rounds = found.setdefault((node, task), {})
            rounds[number] = rounds.get(number, False) or label == Label.ACCEPTED
        return found

    def count_rounds(self) -> dict[str, int]:
        """How many rounds are in which phase, by the phase's label."""
        still_open = Counter(state.phase.label for state in self.open_rounds())
        return {**still_open, **self._documents.count(Label.CLOSED)}

    def approval(self, task: int, node: str) -> ApprovalState | None:
        """A node's last approval of a task, taken back since or not."""
        return self._documents.get(ApprovalState, build_key(node, task))

    def approvals(self, task: int) -> dict[str, ApprovalState]:
        """Each node's last approval of a task, taken back since or not."""
        return {state.node: state for state in self._documents.find(ApprovalState, {Label.TASK: task})}

    def approved_policies(self, node: str) -> frozenset[str]:
        """The policies under which a node ever approved tasks, by digest."""
        return self._documents.label_values(Label.POLICY, under=build_key(node))

    def references_digest(self, digest: str) -> bool:
        """Whether the chain names an artifact, which makes it public; a seal names none."""
        return self._documents.has(Label.ARTIFACT, digest)


def _task_and_round(key: str) -> tuple[int, int]:
    task, number = key.split("/")
    return int(task), int(number)
