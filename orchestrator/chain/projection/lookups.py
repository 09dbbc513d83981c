"""What the chain must have for a request to make sense."""

from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import NodeState, RoundState, TaskState
from orchestrator.common.clock import Clock
from orchestrator.common.errors import NotFoundError
from orchestrator.database import UnitOfWork


def require_task(unit: UnitOfWork, task: int) -> TaskState:
    """A task as projected. Raises NotFound."""
    state = unit[ProjectionRepository].task(task)
    if state is None:
        raise NotFoundError(f"the chain has no task {task}")
    return state


def require_round(unit: UnitOfWork, task: int, round_number: int) -> RoundState:
    """A round as projected. Raises NotFound."""
    state = unit[ProjectionRepository].round(task, round_number)
    if state is None:
        raise NotFoundError(f"task {task} has no round {round_number}")
    return state


def require_node(unit: UnitOfWork, node: str) -> NodeState:
    """A node as projected. Raises NotFound."""
    state = unit[ProjectionRepository].node(node)
    if state is None:
        raise NotFoundError(f"node {node} was never admitted", code="unknown_node")
    return state


def chain_time_unix_s(unit: UnitOfWork, clock: Clock) -> int:
    """The newest indexed block's time: deadlines are the chain's, not this machine's."""
    last = unit[ProjectionRepository].last_block()
    return clock.now_unix_s() if last is None else last.timestamp_unix_s
