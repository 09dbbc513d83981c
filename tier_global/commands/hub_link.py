"""The way from a node's commands to its hub."""

import ssl

import httpx

from contracts.net.client import Transport
from tier_global.commands.sign_in import sign_in
from tier_global.errors import SetupError
from tier_global.hub_client import HttpHub
from tier_global.keys import SigningKey
from tier_global.node.assembly import read_deployment
from tier_global.node.config import NodeConfig


def transport_of(config: NodeConfig) -> httpx.BaseTransport | None:
    """Connections that believe the hub's own authority. No others do: it could vouch for any endpoint."""
    if config.hub_ca_file is None:
        return None
    try:
        return Transport(ssl.create_default_context(cafile=config.hub_ca_file))
    except OSError as error:
        raise SetupError(f"hub_ca_file in {config.file} names no file with certificates (PEM)") from error


def hub_of(config: NodeConfig, token: str | None) -> HttpHub:
    """The hub, in the name of a token. Raises SetupError."""
    return HttpHub(config.hub_url, token, transport_of(config))


def token_of(config: NodeConfig, key: SigningKey) -> str:
    """An operator's token, by signing in. Raises SetupError, and as ``sign_in``."""
    return sign_in(config.hub_url, config.address, read_deployment(config), key, transport_of(config))
