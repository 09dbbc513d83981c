"""Hub clients and API tokens for a node's commands."""

from tier_global.cli.sign_in import sign_in
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.factory import build_hub_transport, read_deployment
from tier_global.rounds.hub_client import HttpHub


def connect_hub(config: NodeConfig, token: str | None) -> HttpHub:
    """Create a client for the node's hub that authenticates with `token`, or not at all if it is None."""
    return HttpHub(config.hub_url, token, build_hub_transport(config))


def request_token(config: NodeConfig, key: SigningKey) -> str:
    """Sign in to the node's hub with `key`, and return an operator token that is valid for one hour.

    Raises:
        NodeRefusalError: The hub's challenge is not safe to sign.
        HubError: The hub is unreachable or rejects the sign-in.
    """
    return sign_in(config.hub_url, config.address, read_deployment(config), key, build_hub_transport(config))
