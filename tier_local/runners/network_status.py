"""A network's status between jobs: which sites are connected, and when certificates expire."""

from contextlib import suppress

from contracts.api.status import NetworkStatus, SiteProblem, SiteStatus
from tier_local.errors import JobFailedError
from tier_local.network import Network
from tier_local.provisioning.admin_session import list_connected_sites
from tier_local.provisioning.kit import Certificate, Kit
from tier_local.provisioning.kit_checks import fetch_server_validity


def get_network_status(network: Network) -> NetworkStatus:
    """Ask the network's server which sites are connected, and find the earliest certificate expiry.

    The certificates are the node's, the CA's and the server's. If the server is unreachable, every site is
    marked `server_unreachable` and nothing is raised. Outside production, all sites count as connected.

    Raises:
        InvalidInputError: The admin kit is invalid.
    """
    names = [site.name for site in network.sites]
    if network.environment != "production" or network.admin_kit is None:
        return NetworkStatus(sites=tuple(SiteStatus(name=name) for name in names))
    kit = Kit.load(network.admin_kit)
    expiries = [kit.certificate().valid_until, Certificate.read(kit.root_certificate_file).valid_until]
    problems: dict[str, SiteProblem | None] = dict.fromkeys(names, "server_unreachable")
    with suppress(OSError, JobFailedError):
        # A server that was not restarted after a renewal still presents its old certificate.
        expiries.append(fetch_server_validity(kit)[1])
        connected = list_connected_sites(kit)
        problems = {name: None if name in connected else "not_connected" for name in names}
    return NetworkStatus(
        sites=tuple(SiteStatus(name=name, problem=problem) for name, problem in problems.items()),
        certificate_expires_unix_s=int(min(expiries).timestamp()),
    )
