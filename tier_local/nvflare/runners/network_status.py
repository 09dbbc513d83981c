"""A network's status between jobs: which sites are connected and ready, and when certificates expire."""

from collections.abc import Sequence
from contextlib import suppress

from cryptography.x509 import Certificate

from contracts.api.lifecycle import HospitalReports, NetworkReports, Offer, Participation
from contracts.api.status import NetworkStatus, SiteProblem, SiteStatus
from tier_local.common.network import Network
from tier_local.nvflare.provisioning.connection import ConnectionFailedError
from tier_local.nvflare.provisioning.kit import Kit, read_certificate
from tier_local.nvflare.provisioning.kit_checks import probe_server
from tier_local.nvflare.provisioning.offer_channel import post_offers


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
    certificate = None
    versions: dict[str, str | None] = {}
    problems: dict[str, SiteProblem | None] = dict.fromkeys(names, "server_unreachable")
    with suppress(ConnectionFailedError):
        certificate, greeting = probe_server(kit)
        versions = greeting.sites
        problems = {name: None if versions.get(name) else "not_connected" for name in names}
    return NetworkStatus(
        sites=tuple(
            SiteStatus(name=name, problem=problem, version=versions.get(name))
            for name, problem in problems.items()
        ),
        certificate_expires_unix_s=find_earliest_expiry(kit, certificate),
    )


def offer_tasks(
    network: Network, offers: Sequence[Offer], file: bytes, chain_unix_s: float
) -> NetworkReports:
    """Give the network's server the offers and one of their files, and return the hospitals' reports.

    An unreachable server raises nothing. Outside production, all sites are ready.

    Raises:
        InvalidInputError: The admin kit is invalid.
    """
    names, reports = tuple(site.name for site in network.sites), None
    if network.environment != "production" or network.admin_kit is None:
        ready = {each.spec_digest: Participation(decision="ready", since_unix_s=0) for each in offers}
        reports = HospitalReports(
            sites=dict.fromkeys(names, ready), connected=names, shares_status=dict.fromkeys(names, True)
        )
    else:
        with suppress(ConnectionFailedError):
            reports = post_offers(Kit.load(network.admin_kit), tuple(offers), file, chain_unix_s)
    return NetworkReports(
        sites=names,
        training_sites=tuple(site.name for site in network.training_sites),
        min_sites=max(1, network.required_sites),
        reports=reports,
    )


def find_earliest_expiry(admin_kit: Kit, server: Certificate | None) -> int:
    """Return the Unix time at which the first of the node's, the CA's and the server's certificates expires.

    Args:
        admin_kit: The node's kit.
        server: The certificate that the server presents. After a renewal, it is the old one until a restart.
    """
    certificates = (admin_kit.certificate(), read_certificate(admin_kit.root_certificate_file), server)
    return int(min(each.not_valid_after_utc for each in certificates if each).timestamp())
