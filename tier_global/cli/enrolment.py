"""A network's statement about its keys, for the invite that it got from the council.

The keys are made here and stay here; the statement holds their addresses, the Flower node's public key and
the fingerprint of the NVFlare certificate.
"""

from contracts.digests import sha256_digest
from contracts.protocol.invite import Invite
from contracts.protocol.messages import Enrolment
from tier_global.cli.hub_link import connect_hub
from tier_global.cli.membership import load_signing_key
from tier_global.errors import NodeRefusalError
from tier_global.flower.key import public_flower_key
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.factory import read_deployment


def enrol(config: NodeConfig, invite: Invite, account: SigningKey, certificate: str) -> tuple[int, str]:
    """Sign the statement with the node's own account, and hand it in; its number and its check number.

    The same again gives the same. ``certificate`` is the fingerprint of the network's server.

    Raises:
        NodeRefusalError: the key is not the account's.
        SetupError, HubRejectedError, HubUnavailableError: a file is wrong, or the hub does not take it.
    """
    if account.address != config.address:
        raise NodeRefusalError(
            "wrong_key",
            f"this must be signed by the node's own account, {config.address}, but the key is "
            f"{account.address}'s; pass the account's key with --owner-key-file",
        )
    flower_key = b"" if config.flower_key_file is None else public_flower_key(config.flower_key_file)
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
    number = connect_hub(config, None).enrol(
        invite.secret, statement, statement.sign(domain, account.reveal())
    )
    return number, statement.check_number(domain)
