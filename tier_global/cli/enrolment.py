"""Enrolment of a network with the invite that it received.

Private keys never leave this machine. The enrolment statement holds only their addresses, the Flower public
key and the fingerprint of the NVFlare certificate.
"""

from contracts.digests import sha256_digest
from contracts.protocol.invite import Invite
from contracts.protocol.messages import Enrolment
from tier_global.cli.membership import require_own_account
from tier_global.flower.key import read_public_flower_key
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.factory import build_hub_transport, load_signing_key, read_deployment
from tier_global.rounds.hub_client import HttpHub


def enrol(config: NodeConfig, invite: Invite, account: SigningKey, certificate: str) -> tuple[int, str]:
    """Ask to join the consortium: sign a statement of the node's public keys and submit it to the hub.

    Idempotent.

    Args:
        config: The node's settings.
        invite: The invite from the hub's admin.
        account: The key of the node's own account.
        certificate: Fingerprint of the NVFlare certificate of the network's server.

    Returns:
        The enrolment ID, and a check number for the statement, which the operator reads out to the hub's
        admin to prove that it arrived unchanged.

    Raises:
        NodeRefusalError: `account` is not the node's account.
        SetupError: A file that the settings name is missing or invalid.
        HubError: The hub is unreachable or rejects the statement.
    """
    require_own_account(config, account)
    flower_key = b"" if config.flower_key_file is None else read_public_flower_key(config.flower_key_file)
    statement = Enrolment.parse(
        {
            "node": config.address,
            "signer": load_signing_key(config).address,
            "network": invite.network,
            "flower_key": flower_key.decode(),
            "certificate": certificate,
            "invite": sha256_digest(invite.secret.encode()),
        }
    )
    domain = read_deployment(config).registry_domain
    hub = HttpHub(config.hub_url, None, build_hub_transport(config))
    number = hub.enrol(invite.secret, statement, statement.sign(domain, account.reveal()))
    return number, statement.check_number(domain)
