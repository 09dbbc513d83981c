"""The data behind ``collegium node status``."""

from pydantic import BaseModel, ConfigDict

from contracts.digests import Digest
from contracts.protocol.messages import Address
from tier_global.errors import ChainUnavailableError
from tier_global.node.config import NodeConfig
from tier_global.node.database import FailureSummary, RefusedBundle, ReplySummary
from tier_global.node.factory import build_signer, connect_chain, open_node_database, read_deployment


class NodeStatus(BaseModel):
    """A node's identity, its registration on chain, and its history, oldest entries first."""

    model_config = ConfigDict(frozen=True)

    address: Address
    signer: Address
    on_chain: str
    replies: tuple[ReplySummary, ...]
    failures: tuple[FailureSummary, ...]
    allowed_bundles: tuple[Digest, ...]
    refused_bundles: tuple[RefusedBundle, ...]


def read_status(config: NodeConfig) -> NodeStatus:
    """Collect the node's status from its database and from the chain.

    Raises:
        SetupError: The key or deployment file is missing or invalid.
        NodeRefusalError: The signer process is unreachable.
    """
    signer = build_signer(config, read_deployment(config)).address()
    with open_node_database(config) as database:
        replies, failures, refused = database.list_replies(), database.failures(), database.refused_bundles()
    return NodeStatus(
        address=config.address,
        signer=signer,
        on_chain=_describe_registration(config, signer),
        replies=tuple(replies),
        failures=tuple(failures),
        allowed_bundles=config.allowed_bundles,
        refused_bundles=tuple(refused),
    )


def _describe_registration(config: NodeConfig, signer: str) -> str:
    try:
        view = connect_chain(config).node(config.address)
    except ChainUnavailableError as error:
        return f"unknown: {error}"
    if not view.admitted:
        return "not admitted, or dismissed"
    if view.signer != signer:
        return f"admitted to group {view.group}, but with another signing key: {view.signer}"
    return f"admitted to group {view.group}"
