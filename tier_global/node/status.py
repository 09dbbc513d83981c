"""The data behind ``collegium node status``."""

from collections.abc import Iterator

from pydantic import BaseModel, ConfigDict

from contracts.api.lifecycle import DetailedWait
from contracts.digests import Digest
from contracts.protocol.messages import Address
from contracts.protocol.views import NodeView
from tier_global.errors import AggregateMismatchError, ChainUnavailableError
from tier_global.node.config import NodeConfig
from tier_global.node.database import FailureSummary, NodeDatabase, RefusedBundle, ReplySummary
from tier_global.node.factory import build_signer, connect_chain, open_node_database, read_deployment
from tier_global.node.lineage import Lineage
from tier_global.rounds.chain_view import JsonRpcChainView


class NodeStatus(BaseModel):
    """A node's identity, its registration on chain, its waits, and its history, oldest entries first."""

    model_config = ConfigDict(frozen=True)

    address: Address
    signer: Address
    on_chain: str
    waits: tuple[DetailedWait, ...] | None
    """The forged rounds, whose tasks the node no longer works on. None if the chain cannot be read."""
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
        try:
            chain = connect_chain(config)
            on_chain = _describe_registration(chain.node(config.address), signer)
            waits = tuple(find_forged_rounds(chain, database))
        except ChainUnavailableError as error:
            on_chain, waits = f"unknown: {error}", None
    return NodeStatus(
        address=config.address,
        signer=signer,
        on_chain=on_chain,
        waits=waits,
        replies=tuple(replies),
        failures=tuple(failures),
        allowed_bundles=config.allowed_bundles,
        refused_bundles=tuple(refused),
    )


def find_forged_rounds(chain: JsonRpcChainView, database: NodeDatabase) -> Iterator[DetailedWait]:
    """Yield a wait for each task whose model on chain differs from the one that the node computed."""
    # The node computes nothing after a forged round, so only the last one can differ.
    for task, number in database.last_aggregated_rounds().items():
        if Lineage(task, chain, database).is_forged(number, chain.round(task, number)):
            detail = str(AggregateMismatchError(task, number))
            yield DetailedWait(party="council", cause="forged", task=task, round=number, detail=detail)


def _describe_registration(view: NodeView, signer: str) -> str:
    if not view.admitted:
        return "not admitted, or dismissed"
    if view.signer != signer:
        return f"admitted to group {view.group}, but with another signing key: {view.signer}"
    return f"admitted to group {view.group}"
