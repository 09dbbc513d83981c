"""Nodes as the API and the pages show them."""

from contracts.api.nodes import NodeAnswer
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import NodeState
from orchestrator.database import Unit


def node_view(unit: Unit, node: NodeState, name: str | None) -> NodeAnswer:
    """What may be shown of a node."""
    return NodeAnswer.of(node, final=unit[ProjectionRepository].is_final(node), name=name)
