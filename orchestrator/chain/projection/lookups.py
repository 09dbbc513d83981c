"""Projection lookups that raise API errors, for use in request handlers."""

from collegium.common.web.errors import NotAllowedError, NotFoundError
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import NodeState, RoundState, TaskState
from orchestrator.common.clock import WallClock
from orchestrator.database import UnitOfWork


def require_task(unit: UnitOfWork, task: int) -> TaskState:
    """Return a task from the hub's database copy of the chain state, or raise `NotFoundError`."""
    state = unit[ProjectionRepository].task(task)
    if state is None:
        raise NotFoundError(f"the chain has no task {task}")
    return state


def require_round(unit: UnitOfWork, task: int, round_number: int) -> RoundState:
    """Return a round from the hub's database copy of the chain state.

    Args:
        unit: The database session.
        task: The task's number.
        round_number: The round's number within the task.

    Raises:
        NotFoundError: The round does not exist.
    """
    state = unit[ProjectionRepository].round(task, round_number)
    if state is None:
        raise NotFoundError(f"task {task} has no round {round_number}")
    return state


def require_drawn(state: RoundState, node: str) -> None:
    """Raise `NotAllowedError` unless a node is a proposer or a voter of this round."""
    if node not in state.drawn:
        raise NotAllowedError(
            f"{node} is not drawn in round {state.round} of task {state.task}", code="not_drawn"
        )


def require_node(unit: UnitOfWork, node: str) -> NodeState:
    """Return a node from the hub's copy of the chain state, or raise `NotFoundError` if never admitted."""
    state = unit[ProjectionRepository].node(node)
    if state is None:
        raise NotFoundError(f"node {node} was never admitted", code="unknown_node")
    return state


def chain_time_unix_s(unit: UnitOfWork, clock: WallClock) -> int:
    """Return the last indexed block's time, by which deadlines are judged; local time if none."""
    last = unit[ProjectionRepository].last_block()
    return clock.now_unix_s() if last is None else last.timestamp_unix_s
