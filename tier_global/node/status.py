"""The data behind ``collegium node status``."""

from pydantic import BaseModel, ConfigDict

from contracts.digests import Digest
from contracts.protocol.messages import Address
from tier_global.errors import ChainUnavailableError
from tier_global.node.config import NodeConfig
from tier_global.node.database import Kind
from tier_global.node.factory import build_signer, open_node_database, read_deployment
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.stages import Stage


class ReplySummary(BaseModel):
    """A proposal, vote or attestation that the node has stored."""

    model_config = ConfigDict(frozen=True)

    task: int
    round: int
    kind: Kind
    stored_at: str


class FailureSummary(BaseModel):
    """Why the node failed in one stage of a round. ``reason`` is for its operator only."""

    model_config = ConfigDict(frozen=True, from_attributes=True)

    task: int
    round: int
    stage: Stage
    code: str
    reason: str
    failed_at: str


class RefusedBundle(BaseModel):
    """An app bundle that the hub used and that is not in ``allowed_bundles``."""

    model_config = ConfigDict(frozen=True)

    digest: Digest
    messages: int
    refused_at: str
    """When the last message with this bundle arrived."""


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
        replies=tuple(
            ReplySummary(task=task, round=round_number, kind=kind, stored_at=stored_at)
            for task, round_number, kind, stored_at in replies
        ),
        failures=tuple(FailureSummary.model_validate(failure) for failure in failures),
        allowed_bundles=config.allowed_bundles,
        refused_bundles=tuple(
            RefusedBundle(digest=digest, messages=messages, refused_at=refused_at)
            for digest, messages, refused_at in refused
        ),
    )


def _describe_registration(config: NodeConfig, signer: str) -> str:
    try:
        view = JsonRpcChainView(config.rpc_url, read_deployment(config)).node(config.address)
    except ChainUnavailableError as error:
        return f"unknown: {error}"
    if not view.admitted:
        return "not admitted, or dismissed"
    if view.signer != signer:
        return f"admitted to group {view.group}, but with another signing key: {view.signer}"
    return f"admitted to group {view.group}"
