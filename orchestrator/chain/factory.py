"""Builds the JSON-RPC implementations of the ports in ``orchestrator.chain.ports``."""

from pathlib import Path

from collegium.chain.client import TIMEOUT_S, EndpointPool, Rpc
from collegium.chain.key_file import read_key
from contracts.protocol.deployment import Deployment
from orchestrator.chain.lane import RpcTransactionLane
from orchestrator.chain.ports import ChainReader, OutboxRules, TransactionLane
from orchestrator.chain.reader import RpcChainReader


def open_reader(
    rpc: str | EndpointPool, deployment: Deployment, *, timeout_s: float = TIMEOUT_S
) -> ChainReader:
    """Return a reader of the deployment's blocks and events. Does no network I/O.

    Args:
        rpc: An endpoint's URL, or a pool of endpoints.
        deployment: The contracts' addresses and chain ID.
        timeout_s: The deadline of each request.
    """
    return RpcChainReader(Rpc(rpc, deployment.chain_id, timeout_s=timeout_s), deployment)


def open_lane(
    rpc: str | EndpointPool,
    deployment: Deployment,
    key_file: Path,
    *,
    rules: OutboxRules | None = None,
    timeout_s: float = TIMEOUT_S,
) -> TransactionLane:
    """Build the client that signs and sends the hub's queued contract calls. Does no network I/O.

    Args:
        rpc: An endpoint's URL, or a pool of endpoints.
        deployment: The contracts' addresses and chain ID.
        key_file: The file with the relayer's private key.
        rules: Fee and batch limits, or None for the defaults.
        timeout_s: The deadline of each request.

    Raises:
        ChainKeyError: The key file is missing, invalid or accessible to other users.
    """
    connection = Rpc(rpc, deployment.chain_id, timeout_s=timeout_s)
    return RpcTransactionLane(connection, deployment, read_key(key_file), rules or OutboxRules())
