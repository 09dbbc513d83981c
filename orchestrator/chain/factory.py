"""The EVM chain behind the ports of ``orchestrator.chain.ports``."""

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
    """A reader of the deployment's contracts. Opening does no network I/O."""
    return RpcChainReader(Rpc(rpc, deployment.chain_id, timeout_s=timeout_s), deployment)


def open_lane(
    rpc: str | EndpointPool,
    deployment: Deployment,
    key_file: Path,
    *,
    rules: OutboxRules | None = None,
    timeout_s: float = TIMEOUT_S,
) -> TransactionLane:
    """The hub's sending account. Opening does no network I/O. Raises ChainKeyError."""
    connection = Rpc(rpc, deployment.chain_id, timeout_s=timeout_s)
    return RpcTransactionLane(connection, deployment, read_key(key_file), rules or OutboxRules())
