"""Builds a node and its components from the settings in ``node.toml``."""

import pkgutil
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from collegium.common.chain.endpoint import Endpoint
from collegium.common.http.client import Transport
from collegium.common.system.clock import Clock
from collegium.common.system.text_file import read_text
from contracts.errors import ProtocolError
from contracts.protocol.deployment import Deployment
from tier_global.errors import SetupError
from tier_global.keys import SigningKey, read_key
from tier_global.node.config import NodeConfig
from tier_global.node.database import NodeDatabase
from tier_global.node.inner import InnerBackend, InnerProcess
from tier_global.node.node import Node
from tier_global.rounds.chain_view import ChainCheckpoint, JsonRpcChainView
from tier_global.rounds.hub_client import HttpStore
from tier_global.signer.rules import SignatureLog, ValidatingSigner
from tier_global.signer.signing import KeySigner, Signer
from tier_global.signer.unix_socket import SocketSigner

_SIGNED_FILE = "signed.sqlite"
_DATABASE_FILE = "node.sqlite"
_CHECKPOINT_FILE = "chain-checkpoint"
_BUILTIN_BACKEND = "deploy.node.inner_backend:LocalTierBackend"
RETRY_TIMEOUT_S = 15.0
"""How long to retry an unreachable RPC endpoint or signer before refusing the request."""


def prepare_node(config: NodeConfig) -> Callable[[NodeDatabase], Node]:
    """Return a function that builds a node on a database. Its nodes share their connections and inner worker.

    Raises:
        SetupError: A file named in the settings is missing or invalid.
    """
    deployment = read_deployment(config)
    checkpoint = ChainCheckpoint(config.state_folder / _CHECKPOINT_FILE)
    transport = build_hub_transport(config) or Transport()
    (inner := build_inner_process(config)).start()
    return partial(
        Node,
        build_signer(config, deployment, RETRY_TIMEOUT_S),
        JsonRpcChainView(resolve_rpc_endpoint(config), deployment, RETRY_TIMEOUT_S, checkpoint),
        inner,
        partial(HttpStore, config.hub_url, transport=transport, cache_url=config.cache_url),
        state_folder=config.state_folder,
        clock=Clock(),
    )


def build_signer(config: NodeConfig, deployment: Deployment, retry_timeout_s: float = 0.0) -> Signer:
    """Return the object that signs the node's round messages: a client of the signer process, if configured.

    Otherwise the key file is loaded into this process, and messages are signed without validation.

    Args:
        config: The node's settings.
        deployment: The contracts, which determine the EIP-712 domain.
        retry_timeout_s: How long to retry while the signer process is unreachable.

    Raises:
        SetupError: The key file is missing or invalid.
    """
    if config.signer_socket is not None:
        return SocketSigner(config.address, config.signer_socket, retry_timeout_s)
    key = load_signing_key(config)
    return KeySigner(config.address, key, deployment.rounds_domain)


@contextmanager
def open_signer(config: NodeConfig) -> Iterator[ValidatingSigner]:
    """Load the node's key, and yield a signer that checks each message against the chain before signing it.

    The signer never signs two conflicting messages. It records them in an SQLite file, which is created if
    missing and closed afterwards.

    Raises:
        SetupError: A file named in the settings is missing or invalid.
    """
    deployment = read_deployment(config)
    key = load_signing_key(config)
    checkpoint = ChainCheckpoint(_get_signature_log_file(config).with_name(_CHECKPOINT_FILE))
    with SignatureLog(_get_signature_log_file(config)) as database:
        yield ValidatingSigner(
            KeySigner(config.address, key, deployment.rounds_domain),
            deployment.rounds_domain,
            JsonRpcChainView(resolve_rpc_endpoint(config), deployment, RETRY_TIMEOUT_S, checkpoint),
            Clock(),
            database,
        )


def build_inner_process(config: NodeConfig) -> InnerProcess:
    """Return the object that runs the network's training and evaluation jobs in a child process.

    Raises:
        SetupError: See ``load_inner_backend``.
    """
    return InnerProcess(load_inner_backend(config), config.state_folder)


def load_inner_backend(config: NodeConfig) -> InnerBackend:
    """Import and construct the node's inner tier: the class named by ``inner_backend``, or the built-in one.

    Raises:
        SetupError: The class is not installed, or is not an ``InnerBackend``.
    """
    name = config.inner_backend or _BUILTIN_BACKEND
    try:
        found = pkgutil.resolve_name(name)
    except (ImportError, AttributeError, ValueError) as error:
        raise SetupError(f"inner_backend in {config.file}: cannot import {name}: {error}") from error
    if not (isinstance(found, type) and issubclass(found, InnerBackend)):
        raise SetupError(f"inner_backend in {config.file}: {name} does not implement InnerBackend")
    construct: Callable[..., InnerBackend] = found
    return construct(config.file)


def list_checkpoints(config: NodeConfig) -> list[ChainCheckpoint]:
    """Return the checkpoints of the node and of its signer, which only they may move on."""
    folders = dict.fromkeys((config.state_folder, _get_signature_log_file(config).parent))
    return [ChainCheckpoint(folder / _CHECKPOINT_FILE, is_read_only=True) for folder in folders]


def connect_chain(config: NodeConfig, *, has_checkpoint: bool = True) -> JsonRpcChainView:
    """Return a view of the contracts through the node's own endpoint. Raises as `read_deployment` does."""
    checkpoint = list_checkpoints(config)[0] if has_checkpoint else None
    return JsonRpcChainView(resolve_rpc_endpoint(config), read_deployment(config), checkpoint=checkpoint)


def is_hub_endpoint(rpc_url: str, hub_url: str) -> bool:
    """Return whether an RPC URL names the hub's built-in chain."""
    return rpc_url == f"{hub_url.rstrip('/')}/v1/rpc"


def resolve_rpc_endpoint(config: NodeConfig) -> str | Endpoint:
    """Return ``rpc_url``, or if that names the hub's built-in chain, an endpoint that trusts the hub's CA."""
    if not is_hub_endpoint(config.rpc_url, config.hub_url):
        return config.rpc_url
    return Endpoint(config.rpc_url, transport=build_hub_transport(config))


def load_signing_key(config: NodeConfig) -> SigningKey:
    """Load the node's signing key; raise `SetupError` if its file is invalid or not private."""
    return read_key(config.key_file, config.wallet)


def build_hub_transport(config: NodeConfig) -> Transport | None:
    """Return an HTTP transport that trusts the hub's private CA, or None if there is no such CA.

    Use it only for the hub. Elsewhere, that CA would let the hub impersonate an independent RPC endpoint.

    Raises:
        SetupError: ``hub_ca_file`` is unreadable or contains no certificates.
    """
    if config.hub_ca_file is None:
        return None
    try:
        context = ssl.create_default_context(cafile=config.hub_ca_file)
        return Transport(context, f"{config.hub_ca_file} (hub_ca_file)")
    except OSError as error:
        raise SetupError(f"hub_ca_file in {config.file} is not a readable PEM certificate file") from error


def open_node_database(config: NodeConfig) -> NodeDatabase:
    """Open the node's SQLite database, creating it if needed."""
    return NodeDatabase(config.state_folder / _DATABASE_FILE)


def read_deployment(config: NodeConfig) -> Deployment:
    """Load the addresses of the consortium's contracts from the deployment file.

    Raises:
        SetupError: The file is missing or invalid.
    """
    try:
        return Deployment.parse(read_text(config.deployment_file).encode())
    except FileNotFoundError as error:
        raise SetupError(
            f"{config.deployment_file} is missing: join with `collegium node init --invite FILE`"
        ) from error
    except OSError as error:
        raise SetupError(f"{config.deployment_file} cannot be read: {error.strerror}") from error
    except ProtocolError as error:
        raise SetupError(f"{config.deployment_file}: {error}") from error


def list_database_files(config: NodeConfig) -> list[Path]:
    """Return the SQLite files in which the node records what it has signed and replied."""
    return [_get_signature_log_file(config), config.state_folder / _DATABASE_FILE]


def list_contract_state(config: NodeConfig) -> list[Path]:
    """Return the files and folders that refer to the tasks and blocks of the present contracts."""
    signed = _get_signature_log_file(config)
    signers = (*signed.parent.glob(f"{signed.name}*"), *signed.parent.glob(_CHECKPOINT_FILE))
    return sorted({*config.state_folder.glob("*"), *signers})


def _get_signature_log_file(config: NodeConfig) -> Path:
    # Keep the log out of the state folder, which the signer's clients can write to.
    return (
        config.state_folder if config.signer_socket is None else config.signer_socket.parent
    ) / _SIGNED_FILE
