"""Puts a node together from its configuration: key, chain, inner tier, the hub's store, record."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import httpx

from collegium.http.client import Transport
from collegium.system.clock import SystemClock
from collegium.system.text_file import read_text
from contracts.errors import ProtocolError
from contracts.protocol.deployment import Deployment
from tier_global.errors import SetupError
from tier_global.keys import read_key
from tier_global.node.config import INNER_COMMAND, NodeConfig
from tier_global.node.database import NodeDatabase
from tier_global.node.heartbeat import HEARTBEAT_FOLDER
from tier_global.node.inner import InnerProcess
from tier_global.node.node import Node
from tier_global.rounds.chain_view import JsonRpcChainView
from tier_global.rounds.hub_client import HttpStore
from tier_global.signer.rules import SignatureLog, ValidatingSigner
from tier_global.signer.signing import KeySigner, Signer
from tier_global.signer.unix_socket import SocketSigner

_SIGNED_FILE = "signed.sqlite"
_DATABASE_FILE = "node.sqlite"
_INNER_LOG_FILE = "inner.log"
RETRY_TIMEOUT_S = 15.0
"""So long a chain's endpoint or a signer may be away until the coordinator hears of it; it asks again later."""


@contextmanager
def open_node(config: NodeConfig) -> Iterator[Node]:
    """The node of ``config``, ready to answer.

    Raises:
        SetupError: a file that the configuration names is missing or wrong.
    """
    deployment = read_deployment(config)
    clock = SystemClock()
    with open_node_database(config) as database:
        yield Node(
            build_signer(config, deployment, RETRY_TIMEOUT_S),
            JsonRpcChainView(config.rpc_url, deployment, RETRY_TIMEOUT_S),
            build_inner_process(config),
            partial(build_store, config),
            database,
            config.state_folder,
            clock,
        )


def build_signer(config: NodeConfig, deployment: Deployment, retry_timeout_s: float = 0.0) -> Signer:
    """The process that holds the key, where there is one; else the key in this process.

    Raises:
        SetupError: the key file is missing or wrong.
    """
    if config.signer_socket is not None:
        return SocketSigner(config.address, config.signer_socket, retry_timeout_s)
    key = read_key(config.key_file, config.wallet)
    return KeySigner(config.address, key, deployment.rounds_domain)


@contextmanager
def open_signer(config: NodeConfig) -> Iterator[ValidatingSigner]:
    """The signer of ``config`` with its key, its rules and its record.

    Raises:
        SetupError: a file that the configuration names is missing or wrong.
    """
    deployment = read_deployment(config)
    key = read_key(config.key_file, config.wallet)
    # Not in the state folder, to which those write who ask for signatures.
    folder = config.state_folder if config.signer_socket is None else config.signer_socket.parent
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with SignatureLog(folder / _SIGNED_FILE) as database:
        yield ValidatingSigner(
            KeySigner(config.address, key, deployment.rounds_domain),
            deployment.rounds_domain,
            JsonRpcChainView(config.rpc_url, deployment, RETRY_TIMEOUT_S),
            SystemClock(),
            database,
        )


def build_inner_process(config: NodeConfig) -> InnerProcess:
    """The network's inner tier."""
    log_file = config.state_folder / _INNER_LOG_FILE
    command = config.inner_command or INNER_COMMAND
    return InnerProcess(command, config.file, log_file, SystemClock(), config.state_folder / HEARTBEAT_FOLDER)


def build_store(config: NodeConfig, grant: str) -> HttpStore:
    """The hub's artifacts, in the name of a grant. Raises SetupError."""
    return HttpStore(config.hub_url, grant, build_hub_transport(config), cache_url=config.cache_url)


def build_hub_transport(config: NodeConfig) -> httpx.BaseTransport | None:
    """Connections that believe the hub's own authority. No others do: it could vouch for any endpoint."""
    if config.hub_ca_file is None:
        return None
    try:
        return Transport(ssl.create_default_context(cafile=config.hub_ca_file))
    except OSError as error:
        raise SetupError(f"hub_ca_file in {config.file} names no file with certificates (PEM)") from error


def open_node_database(config: NodeConfig) -> NodeDatabase:
    """The node's record, made if it is not there yet."""
    return NodeDatabase(config.state_folder / _DATABASE_FILE)


def read_deployment(config: NodeConfig) -> Deployment:
    """The contracts that the node talks to.

    Raises:
        SetupError: the deployment file is missing or wrong.
    """
    try:
        return Deployment.parse(read_text(config.deployment_file).encode())
    except OSError as error:
        raise SetupError(f"{config.deployment_file} cannot be read: {error.strerror}") from error
    except ProtocolError as error:
        raise SetupError(f"{config.deployment_file}: {error}") from error
