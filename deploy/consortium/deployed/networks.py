"""The nodes of the run's networks: their settings, enrolment and processes, and their approval of a task."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import StrEnum
from pathlib import Path

from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Admit
from contracts.protocol.invite import Invite
from deploy.consortium.consortium import Consortium
from deploy.consortium.deployed.council import council_approval
from deploy.consortium.deployed.hosts import LOOPBACK_ADDRESS, Hosts
from deploy.consortium.deployed.hub import COMMAND_TIMEOUT_S, LocalHub
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.deployed.services import BIN, READY_TIMEOUT_S, HubAddresses
from deploy.consortium.layout import RunLayout
from deploy.node.setup import KEY_FILE, NodeOptions, set_up_node
from tier_global.keys import create_key
from tier_global.node.config import NodeConfig

INVITE_TTL_S = 3_600


class InnerMode(StrEnum):
    """The environment of the networks' inner rounds."""

    SIMULATOR = "simulator"
    """At the node, without NVFlare. Only for tests that are not about the inner tier."""
    DEPLOYED = "deployed"
    """In a provisioned NVFlare federation per network, which stays up between rounds."""


def build_node_options(
    consortium: Consortium,
    hub: HubAddresses,
    hosts: Hosts,
    inner: InnerMode,
    inner_backends: Mapping[str, str],
) -> dict[str, NodeOptions]:
    """Build the settings for each network's node, with newly chosen free ports, by network name.

    Args:
        consortium: The networks and their hospitals.
        hub: Where the nodes reach the chain and the SuperLink.
        hosts: Where the networks run.
        inner: Where the inner rounds run.
        inner_backends: Classes that replace the inner tier of misbehaving networks, by name.
    """
    return {
        name: NodeOptions(
            rpc_url=hub.rpc_url,
            network=_build_network_table(consortium, name, inner),
            server=(hosts.network(name).address, reserve_port()) if inner is InnerMode.DEPLOYED else None,
            extra_settings={
                "superlink_url": hub.superlink_url,
                "supernode_port": reserve_port(),
                "inner_backend": inner_backends.get(name),
            },
        )
        for name in consortium.networks
    }


def enrol_networks(hub: LocalHub, node_options: Mapping[str, NodeOptions]) -> dict[str, str]:
    """Enrol the run's networks, and return their names by node address once they are admitted on chain.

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
    nodes, admissions = {}, []
    for group, name in enumerate(node_options, start=1):
        invite = Invite(
            network=name,
            secret=hub.client.invite_network(name, group=group, ttl_s=INVITE_TTL_S).secret,
            hub_url=addresses.hub_url,
            hub_ca=trusted.read_text(),
            deployment=Deployment.parse(layout.deployment.read_bytes()),
        )
        summary = set_up_node(layout.network(name), invite, node_options[name], None)
        nodes[summary.address] = name
        hub.client.approve_enrolment(summary.enrolment, summary.check_number)
        # The council takes the addresses from the networks, and does not trust the hub for them.
        admissions.append(Admit(node=summary.address, signer=summary.address, group=group))
    with council_approval(layout, *admissions):
        hub.supervisor.wait_for(
            lambda: {node.node for node in hub.client.nodes()} == set(nodes),
            "the council to admit the nodes",
            COMMAND_TIMEOUT_S,
        )
    return nodes


def start_nodes(hub: LocalHub, network_names: Sequence[str], hosts: Hosts) -> None:
    """Run ``collegium node start`` for each network, and wait until its signer and Flower client listen.

    Raises:
        ConsortiumError: A daemon exited, or a node was not ready in time.
    """
    settings = {name: NodeConfig.load(hub.layout.node_settings(name)) for name in network_names}
    for name, config in settings.items():
        command: list[str | Path] = [BIN / "collegium", "node", "start", "--config", config.file]
        hub.supervisor.launch(f"node-{name}", command, host=hosts.network(name))
    hub.supervisor.wait_for(
        # A SuperNode's API listens only on loopback.
        lambda: all(
            hub.layout.signer_socket(name).is_socket()
            and hosts.network(name).accepts_connections(config.supernode_port, LOOPBACK_ADDRESS)
            for name, config in settings.items()
        ),
        "the nodes to be ready",
        READY_TIMEOUT_S,
    )


def approve_task(hub: LocalHub, network_names: Iterable[str], hosts: Hosts, task: int) -> None:
    """Make each network's node sign its approval of a task and submit it to the hub."""
    for name in network_names:
        hub.supervisor.run(
            f"node-approve-{name}",
            [
                # The doctor's trial would take as long as a round, because all hospitals share this machine.
                *(BIN / "collegium", "node", "approve", "--yes", "--no-doctor"),
                *("--config", hub.layout.node_settings(name), "--task", str(task)),
            ],
            timeout_s=READY_TIMEOUT_S,
            host=hosts.network(name),
        )


def _build_network_table(consortium: Consortium, name: str, inner: InnerMode) -> dict[str, object]:
    if inner is InnerMode.SIMULATOR:
        return consortium.networks[name].model_dump(mode="json", exclude_none=True)
    policies = consortium.read_policies(name)
    return {"sites": [{"name": site, "policy_digest": policy.digest} for site, policy in policies.items()]}


def _create_ordered_keys(layout: RunLayout, networks: Collection[str]) -> None:
    """Create random node keys whose addresses are in the order of the networks' names.

    Aggregation sums in the order of the addresses, so any other order could change a model's last bits.
    """
    files = [layout.network(name) / f"{KEY_FILE}.new" for name in networks]
    addresses = {file: int(create_key(file).address, 16) for file in files}
    for name, file in zip(sorted(networks), sorted(files, key=addresses.__getitem__), strict=True):
        file.rename(layout.network(name) / KEY_FILE)
