"""Nodes as the API and the pages show them."""

from contracts.api.nodes import NodeAnswer
from orchestrator.database import Unit
from orchestrator.projection.queries import ProjectionRepository
from orchestrator.projection.state import NodeState


def node_view(unit: Unit, node: NodeState, name: str | None) -> NodeAnswer:
    """What may be shown of a node."""
    return NodeAnswer.of(node, final=unit[ProjectionRepository].is_final(node), name=name)
