"""Nodes as the API and the pages show them."""

from contracts.api.nodes import NodeResponse
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import NodeState
from orchestrator.database import UnitOfWork


def build_node_response(unit: UnitOfWork, node: NodeState, name: str | None) -> NodeResponse:
    """What may be shown of a node."""
    return NodeResponse.from_source(node, final=unit[ProjectionRepository].is_final(node), name=name)
