"""Converts projected node state into API responses."""

from contracts.api.nodes import NodeResponse
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import NodeState
from orchestrator.database import UnitOfWork


def build_node_response(unit: UnitOfWork, node: NodeState, name: str | None) -> NodeResponse:
    """Build the REST API's representation of a member network's node.

    Args:
        unit: Database transaction, used to check whether the node's state is final on chain.
        node: The node's state, as derived from chain events.
        name: Its display name, if any.
    """
    return NodeResponse.from_source(node, final=unit[ProjectionRepository].is_final(node), name=name)
