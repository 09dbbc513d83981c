"""The network policy: the digests of all its hospitals' policies, which the node approves."""

from contracts.digests import ZERO_DIGEST
from contracts.protocol.network_policy import NetworkPolicy
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.network import Network, Site
from tier_local.common.rules import Rule
from tier_local.site.policy.schema import read_policy


def build_network_policy(network: Network) -> NetworkPolicy:
    """Collect the digest of each hospital's policy into the document that the network approves.

    A site's digest is the one in the network's settings, or else that of its policy file, or else zero.

    Raises:
        PolicyRefusalError: A hospital's policy cannot be read.
    """
    # A hospital that joins only to validate must not end the approvals of running tasks.
    sites = network.select_training_sites().sites
    return NetworkPolicy(sites={site.name: _site_policy_digest(site) for site in sites})


def pin_approved_policies(network: Network, digest: str | None) -> Network:
    """Check that the hospitals' policies are still the approved ones, and record their digests.

    Args:
        network: The network's settings.
        digest: The digest over all its hospitals' policy digests that was approved on chain. With None, the
            network is returned unchecked.

    Returns:
        A copy of the network in which each site with a policy has its `policy_digest` set. Jobs carry these,
            and a site refuses to work if its policy differs.

    Raises:
        PolicyRefusalError: The network policy has changed since, or a hospital's policy cannot be read.
    """
    if digest is None:
        return network
    policy = build_network_policy(network)
    if policy.digest != digest:
        raise PolicyRefusalError(
            Rule.POLICY_CHANGED, f"the network policy's digest is {policy.digest}, but {digest} was approved"
        )
    pinned = {name: each for name, each in policy.sites.items() if each != ZERO_DIGEST}
    sites = (site.model_copy(update={"policy_digest": pinned.get(site.name)}) for site in network.sites)
    return network.model_copy(update={"sites": tuple(sites)})


def _site_policy_digest(site: Site) -> str:
    if site.policy_digest is not None:
        return site.policy_digest
    return ZERO_DIGEST if site.policy_file is None else read_policy(site.policy_file).digest
