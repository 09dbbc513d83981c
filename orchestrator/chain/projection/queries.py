"""Queries and updates of the projection. Each needs a small, fixed number of SQL statements."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any, Literal

from sqlalchemy import Row, delete, insert, select, update
from sqlalchemy.orm import Session

from collegium.common.web.keyset import Key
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
from orchestrator.database import Repository

KEPT_BLOCKS = 256
"""How many blocks can be rewound. A deeper reorganisation causes a full rebuild."""
_FINAL = {Label.CLOSED: Phase.FINAL.label}


@dataclass(frozen=True)
class ModelHistory:
    """The models of all tasks, and the rounds in which some nodes disclosed a proposal.

    Attributes:
        digests: The model of every final round, by (task, round).
        voided: The (task, round) of those that are voided.
        proposed: By (node, task) and then by round, whether the proposal went into a final round's model.
    """

    digests: dict[tuple[int, int], str]
    voided: set[tuple[int, int]]
    proposed: dict[tuple[str, int], dict[int, bool]]


class ProjectionRepository(Repository):
    """The contracts' state as of the last indexed block."""

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self._documents = DocumentStore(session)

    @cached_property
    def _cursor(self) -> tuple[Block | None, int | None]:
        row = self._session.execute(select(CURSOR)).first()
        return (None, None) if row is None else _parse_cursor(row)

    def preload(self) -> None:
        """Preload the council, nodes, tasks and cursor in one query. Use only in a read-only unit of work."""
        if (row := self._documents.preload(CouncilState, NodeState, TaskState)) is not None:
            self._cursor = _parse_cursor(row)

    def last_block(self) -> Block | None:
        """Return the last indexed block, or None if nothing is indexed."""
        return self._cursor[0]

    def final_block(self) -> int | None:
        """Return the number of the last block with enough confirmations, or None if nothing is indexed."""
        return self._cursor[1]

    def is_final(self, state: Projected) -> bool:
        """Return whether the last change to a task, round or other state has enough confirmations."""
        final = self.final_block()
        return final is not None and state.changed_block <= final

    def set_last_block(self, block: Block, final_block: int) -> None:
        """Store the last indexed block, and the number of the last block with enough confirmations."""
        row = {"id": 1, **asdict(block), "final_number": final_block}
        self._session.execute(insert(CURSOR) if self.last_block() is None else update(CURSOR), row)
        self._cursor = block, final_block

    def add_blocks(self, blocks: Sequence[Block]) -> None:
        """Store newly indexed blocks' hashes, and prune history older than ``KEPT_BLOCKS``."""
        hashes = [{"number": block.number, "hash": block.hash} for block in blocks[-KEPT_BLOCKS:]]
        self._session.execute(insert(BLOCKS), hashes)
        too_old = blocks[-1].number - KEPT_BLOCKS
        self._session.execute(delete(BLOCKS).where(BLOCKS.c.number <= too_old))
        self._documents.prune(too_old)

    def block_hashes(self) -> dict[int, str]:
        """Return the stored block hashes by block number, in ascending order."""
        rows = self._session.execute(select(BLOCKS).order_by(BLOCKS.c.number))
        return {row.number: row.hash for row in rows}

    def clear(self) -> None:
        """Delete the whole projection."""
        for table in PROJECTION_TABLES:
            self._session.execute(delete(table))
        self._cursor = None, None

    def rows(self) -> Iterator[ProjectionRow]:
        """Iterate over all rows of the projection, ordered by table and key."""
        return read_rows(self._session)

    def replace(self, rows: Iterable[ProjectionRow]) -> None:
        """Replace the whole projection with these rows."""
        self.clear()
        insert_rows(self._session, rows)
        del self._cursor

    def save(self, *states: Projected) -> None:
        """Store new versions of tasks, rounds or other states, each under its ``changed_block``.

        Pass older versions first.
        """
        self._documents.save(states)

    def rewind(self, block_number: int) -> None:
        """Undo all changes to the projection after a block, following a chain reorganisation.

        The block's hash must still be stored.
        """
        self._session.execute(delete(BLOCKS).where(BLOCKS.c.number > block_number))
        self._documents.rewind(block_number)

    def ledger(self) -> Ledger:
        """Return a ``Ledger``, which applies contract events in memory on top of the stored projection."""
        return Ledger(self._documents.get_many)

    def council(self) -> CouncilState | None:
        """Return the council, or None if its creation is not indexed yet."""
        return self._documents.get(CouncilState, build_key())

    def executed_actions(self, digests: Iterable[str]) -> dict[str, ExecutedAction]:
        """Return those of the given governance actions that were executed, by digest."""
        return {action.digest: action for action in self._documents.get_many(ExecutedAction, digests)}

    def node(self, node: str) -> NodeState | None:
        """Return the node with this address, or None."""
        return self.get_nodes((node,)).get(node)

    def nodes(self, after: str = "", limit: int | None = None) -> list[NodeState]:
        """Return up to ``limit`` nodes whose addresses sort after ``after``; by default all."""
        return self._documents.find(NodeState, after=build_key(after), limit=limit)

    def get_nodes(self, addresses: Collection[str]) -> dict[str, NodeState]:
        """Return the nodes that exist for these addresses, by address."""
        return {state.node: state for state in self._documents.get_many(NodeState, map(build_key, addresses))}

    def group(self, group: int) -> GroupState | None:
        """Return the state of a group (the nodes of one owner), or None if it never had a node."""
        return self._documents.get(GroupState, build_key(group))

    def consent(self, owner: str, member: str) -> ConsentState | None:
        """Return ``owner``'s latest consent to count ``member`` among its nodes (its group), or None.

        The consent may already be used or expired.
        """
        return self._documents.get(ConsentState, build_key(owner, member))

    def is_pay_held(self, group: int) -> bool:
        """Return whether the rewards of a group (the nodes of one owner) are frozen.

        They are if the group's owner node, or the node that receives its payments, is no longer admitted.
        """
        state = self.group(group)
        nodes = self.get_nodes({state.owner, state.payee}) if state else {}
        return any(not node.admitted for node in nodes.values())

    def task(self, task: int) -> TaskState | None:
        """Return the task with this number, or None."""
        return self._documents.get(TaskState, build_key(task))

    def tasks(self, after: int = 0, limit: int | None = None) -> list[TaskState]:
        """Return up to ``limit`` tasks with numbers above ``after``, in order; by default all."""
        return self._documents.find(TaskState, after=build_key(after), limit=limit)

    def get_tasks(self, numbers: Collection[int]) -> dict[int, TaskState]:
        """Return the tasks that exist for these numbers, by number."""
        return {state.task: state for state in self._documents.get_many(TaskState, map(build_key, numbers))}

    def find_tasks_by_spec(self, spec_digest: str) -> list[TaskState]:
        """Return the tasks that use this spec, ordered by number."""
        return self._documents.find(TaskState, {Label.SPEC: spec_digest})

    def round(self, task: int, round_number: int) -> RoundState | None:
        """Return a round of a task, or None."""
        return self._documents.get(RoundState, build_key(task, round_number))

    def final_rounds(self, task: int) -> list[RoundState]:
        """Return the rounds that a task's current model descends from: final, not voided, in order."""
        found = self._documents.find(RoundState, _FINAL, under=build_key(task))
        return [each for each in found if not each.is_voided]

    def rounds_after(self, task: int, round_number: int, limit: int) -> list[RoundState]:
        """Return one page of a task's rounds, in ascending order.

        Args:
            task: The task's number.
            round_number: Return only later rounds.
            limit: The page size.
        """
        return self._documents.find(
            RoundState, under=build_key(task), after=build_key(task, round_number), limit=limit
        )

    def newest_final_rounds(self, task: int | None, after: Key | None, limit: int) -> list[RoundState]:
        """Return one page of the rounds that produced an accepted model, newest first.

        Args:
            task: Filter by task, or None.
            after: The (task, round) that ended the previous page, or None.
            limit: The page size.
        """
        under, key = None if task is None else build_key(task), None if after is None else build_key(*after)
        return self._documents.find_newest_page(
            RoundState, Label.CLOSED, Phase.FINAL.label, under=under, after=key, limit=limit
        )

    def find_final_rounds(self, aggregate_digest: str) -> list[RoundState]:
        """Return the rounds, voided or not, that ended with this model, by task and round.

        Training is deterministic, so two tasks can produce the same model.
        """
        return self._documents.find(RoundState, {Label.MODEL: aggregate_digest})

    def result(self, task: int, round_number: int, node: str) -> ResultState | None:
        """Return a node's reward points and failure (fault) in a round, or None if it has neither.

        Args:
            task: The task's number.
            round_number: The round's number within the task.
            node: The node's address.
        """
        return self._documents.get(ResultState, build_key(task, round_number, node))

    def results(
        self, having: Literal["points", "fault"], after: Key, limit: int, task: int | None, node: str | None
    ) -> list[ResultState]:
        """Return one page of nodes' reward points or failures (faults), ordered by (task, round, node).

        Args:
            having: Return only results with points, or only those with a fault.
            after: The (task, round, node) that ended the previous page.
            limit: The page size.
            task: Filter by task, or None.
            node: Filter by node, or None.
        """
        labels, under = {Label.HAS: having, Label.NODE: node}, None if task is None else build_key(task)
        return self._documents.find(ResultState, labels, under=under, after=build_key(*after), limit=limit)

    def newest_faults(self, limit: int) -> list[ResultState]:
        """Return nodes' latest failures in rounds, such as an unrevealed vote."""
        return self._documents.newest(ResultState, Label.HAS, "fault", limit)

    def newest_results(self, node: str, limit: int) -> list[ResultState]:
        """Return a node's reward points and recorded failures per round, newest first, up to ``limit``."""
        return self._documents.newest(ResultState, Label.NODE, node, limit)

    def open_rounds(self) -> list[RoundState]:
        """Return all open rounds, ordered by task."""
        keys = [build_key(task.task, task.rounds_requested) for task in self.tasks() if task.has_open_round]
        return self._documents.get_many(RoundState, keys) if keys else []

    def model_history(self, nodes: Collection[str]) -> ModelHistory:
        """Return all models, and the proposals of these nodes, in one query."""
        found = ModelHistory({}, set(), {})
        wanted = {Label.MODEL: None, Label.VOIDED: None, Label.PROPOSED: nodes, Label.ACCEPTED: nodes}
        for label, key, value in self._documents.list_labels(wanted):
            task, number = _task_and_round(key)
            if label == Label.MODEL:
                found.digests[task, number] = value
            elif label == Label.VOIDED:
                found.voided.add((task, number))
            else:
                rounds = found.proposed.setdefault((value, task), {})
                rounds[number] = rounds.get(number, False) or label == Label.ACCEPTED
        return found

    def count_rounds(self) -> dict[str, int]:
        """Return the number of rounds in each phase, by the phase's label."""
        still_open = Counter(state.phase.label for state in self.open_rounds())
        return {**still_open, **self._documents.count(Label.CLOSED)}

    def approval(self, task: int, node: str) -> ApprovalState | None:
        """Return a node's latest approval of a task, even if revoked; None if there is none."""
        return self._documents.get(ApprovalState, build_key(node, task))

    def approvals(self, task: int) -> dict[str, ApprovalState]:
        """Return each node's latest approval of a task, including revoked ones."""
        return {state.node: state for state in self._documents.find(ApprovalState, {Label.TASK: task})}

    def approved_policies(self, node: str) -> frozenset[str]:
        """Return the digests of all policies under which a node ever approved a task."""
        return self._documents.label_values(Label.POLICY, under=build_key(node))

    def is_task_file(self, digest: str) -> bool:
        """Return whether an artifact is a task's spec or initial adapter."""
        return bool(self._documents.find(TaskState, {Label.ARTIFACT: digest}, limit=1))

    def find_rounds_by_artifact(self, digest: str) -> list[RoundState]:
        """Return the rounds that name an artifact as an opened proposal, its report, or an aggregate."""
        return self._documents.find(RoundState, {Label.ARTIFACT: digest})

    def references_digest(self, digest: str) -> bool:
        """Return whether a task or round on chain refers to the artifact with this digest.

        A proposal's adapter and report count only once their digests have been disclosed.
        """
        return self._documents.has(Label.ARTIFACT, digest)


def _task_and_round(key: str) -> tuple[int, int]:
    task, number = key.split("/")
    return int(task), int(number)


def _parse_cursor(row: Row[Any]) -> tuple[Block, int]:
    return Block(row.number, row.hash, row.parent_hash, row.timestamp_unix_s), row.final_number
