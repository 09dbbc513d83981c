"""The run's hospital networks: their nodes' settings and processes, and their approval of the task."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from deploy.consortium.consortium import Consortium
from deploy.consortium.deployed.hosts import LOOPBACK_ADDRESS, Hosts
from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.deployed.services import BIN, READY_TIMEOUT_S, HubAddresses
from deploy.node.setup import NodeOptions
from tier_global.node.config import NodeConfig


class InnerMode(StrEnum):
    """The environment of the networks' inner rounds."""

    SIMULATOR = "simulator"
    """At the node, without NVFlare. Only for tests that are not about the inner tier."""
    DEPLOYED = "deployed"
    """In a provisioned NVFlare federation per network, which stays up between rounds."""


@dataclass(frozen=True)
class NetworkNode:
    """An enrolled network: its name, its node's address and its enrolment number."""

    name: str
    address: str
    enrolment: int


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
