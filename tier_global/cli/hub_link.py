"""The way from a node's commands to its hub."""

from tier_global.cli.sign_in import sign_in
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.factory import build_hub_transport, read_deployment
from tier_global.rounds.hub_client import HttpHub


def connect_hub(config: NodeConfig, token: str | None) -> HttpHub:
    """The hub, in the name of a token. Raises SetupError."""
    return HttpHub(config.hub_url, token, build_hub_transport(config))


def request_token(config: NodeConfig, key: SigningKey) -> str:
    """An operator's token, by signing in. Raises SetupError, and as ``sign_in``."""
    return sign_in(config.hub_url, config.address, read_deployment(config), key, build_hub_transport(config))
