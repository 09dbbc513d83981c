"""The EVM chain behind the ports of ``orchestrator.chain.ports``, through web3."""

from pathlib import Path

from contracts.deployment import Deployment
from contracts.key_file import read_key
from orchestrator.chain.connection import Connection
from orchestrator.chain.endpoints import Endpoints
from orchestrator.chain.lane import Web3TransactionLane
from orchestrator.chain.ports import ChainReader, OutboxRules, TransactionLane
from orchestrator.chain.reader import Web3ChainReader

DEFAULT_TIMEOUT_S = 10.0
"""How long one RPC request may take."""


def open_reader(
    rpc: str | Endpoints, deployment: Deployment, *, timeout_s: float = DEFAULT_TIMEOUT_S
) -> ChainReader:
    """A reader of the deployment's contracts. Opening does no network I/O."""
    return Web3ChainReader(Connection(rpc, deployment.chain_id, timeout_s=timeout_s), deployment)


def open_lane(
    rpc: str | Endpoints,
    deployment: Deployment,
    key_file: Path,
    *,
    rules: OutboxRules | None = None,
    timeout_s: float = DEFAULT_TIMEOUT_S,
) -> TransactionLane:
    """The hub's sending account. Opening does no network I/O. Raises ChainKeyError."""
    connection = Connection(rpc, deployment.chain_id, timeout_s=timeout_s)
    return Web3TransactionLane(connection, deployment, read_key(key_file), rules or OutboxRules())
