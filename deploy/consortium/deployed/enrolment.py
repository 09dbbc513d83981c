"""Enrolment of the run's networks, following ``docs/how-to/enrolment.md``."""

from collections.abc import Collection, Mapping

from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Admit
from contracts.protocol.invite import Invite
from deploy.consortium.deployed.council import council_approval
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.networks import NetworkNode
from deploy.consortium.layout import RunLayout
from deploy.node.setup import KEY_FILE, NodeOptions, set_up_node
from tier_global.keys import create_key

INVITE_TTL_S = 3_600
TIMEOUT_S = 120.0


def enrol_networks(hub: LocalHub, node_options: Mapping[str, NodeOptions]) -> list[NetworkNode]:
    """Enrol the run's networks, and return their nodes once they are admitted on chain.

    For each network, creates an invite, writes the node's keys and settings, and approves the enrolment as
    the hub's admin. Then has the simulated council sign the admissions.

    Args:
        hub: The running hub.
        node_options: Each node's settings, by network name.

    Raises:
        CommandError: A node cannot be set up, or is not admitted in time.
        HubError: The hub is unreachable or rejects a request.
    """
    layout, addresses = hub.layout, hub.addresses
    # Without the proxy, nodes connect to the SuperLink directly, and its certificate is self-signed.
    trusted = layout.hub_ca if addresses.has_proxy else layout.superlink_certificate
    _create_ordered_keys(layout, node_options)
    nodes = []
    for group, name in enumerate(node_options, start=1):
        invite = Invite(
            network=name,
            secret=hub.client.invite_network(name, group=group, ttl_s=INVITE_TTL_S).secret,
            hub_url=addresses.hub_url,
            hub_ca=trusted.read_text(),
            deployment=Deployment.parse(layout.deployment.read_bytes()),
        )
        summary = set_up_node(layout.network(name), invite, node_options[name], None)
        nodes.append(NetworkNode(name, summary.address, summary.enrolment))
        hub.client.approve_enrolment(summary.enrolment, summary.check_number)
    # The council takes the addresses from the networks, and does not trust the hub for them.
    admissions = [
        Admit(node=node.address, signer=node.address, group=group)
        for group, node in enumerate(nodes, start=1)
    ]
    expected = {node.address for node in nodes}
    with council_approval(layout, *admissions):
        hub.supervisor.wait_for(
            lambda: {node.node for node in hub.client.nodes()} == expected,
            "the council to admit the nodes",
            TIMEOUT_S,
        )
    return nodes


def _create_ordered_keys(layout: RunLayout, networks: Collection[str]) -> None:
    """Create random node keys whose addresses are in the order of the networks' names.

    Aggregation sums in the order of the addresses, so any other order could change a model's last bits.
    """
    files = [layout.network(name) / f"{KEY_FILE}.new" for name in networks]
    addresses = {file: int(create_key(file).address, 16) for file in files}
    for name, file in zip(sorted(networks), sorted(files, key=addresses.__getitem__), strict=True):
        file.rename(layout.network(name) / KEY_FILE)
