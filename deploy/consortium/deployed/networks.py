"""The demo's hospital networks: their nodes' settings, and their approval of the task."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from deploy.consortium.deployed.commands import CommandRunner
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.deployed.services import BIN, READY_TIMEOUT_S, HubAddresses
from deploy.consortium.hospitals import THREADS_PER_HOSPITAL, list_hospitals, policy_file
from deploy.consortium.layout import RunLayout
from deploy.demo.profile import InnerMode
from deploy.node.setup import NodeOptions
from tier_local.site.policy.schema import read_policy

POISONING_BACKEND = "deploy.consortium.poison:PoisoningBackend"
BREAKING_BACKEND = "deploy.consortium.poison:BreakingBackend"


@dataclass(frozen=True)
class NetworkNode:
    """An enrolled network: its name, its node's address and its enrolment number."""

    name: str
    address: str
    enrolment: int


def build_node_options(
    layout: RunLayout,
    hub: HubAddresses,
    hosts: Hosts,
    names: Sequence[str],
    *,
    model_cache: Path,
    inner: InnerMode,
    inner_backends: Mapping[str, str],
) -> dict[str, NodeOptions]:
    """Build the settings for each network's node, with newly chosen free ports, by network name.

    The hospitals' policy files must exist.

    Args:
        layout: The run's paths.
        hub: Where the nodes reach the chain and the SuperLink.
        hosts: Where the networks run.
        names: The networks' names.
        model_cache: The folder that holds the base model.
        inner: Where the inner rounds run.
        inner_backends: Classes that replace the inner tier of misbehaving networks, by name.
    """
    return {
        name: NodeOptions(
            rpc_url=hub.rpc_url,
            network=_network(layout, name, model_cache, inner),
            server=(hosts.network(name).address, reserve_port()) if inner is InnerMode.DEPLOYED else None,
            extra_settings={
                "superlink_url": hub.superlink_url,
                "supernode_port": reserve_port(),
                "inner_backend": inner_backends.get(name),
            },
        )
        for name in names
    }


def approve_task(
    commands: CommandRunner, layout: RunLayout, hosts: Hosts, nodes: Sequence[NetworkNode], task: int
) -> None:
    """Make each node sign its approval of a task and submit it to the hub.

    Args:
        commands: Runs ``collegium node approve``.
        layout: The run's paths.
        hosts: Where the networks run.
        nodes: The approving nodes.
        task: The task's number.
    """
    for node in nodes:
        commands.run(
            f"node-approve-{node.name}",
            [
                # The doctor's trial would take as long as a round, because all hospitals share this machine.
                *(BIN / "collegium", "node", "approve", "--yes", "--no-doctor"),
                *("--config", layout.node_settings(node.name), "--task", str(task)),
            ],
            timeout_s=READY_TIMEOUT_S,
            host=hosts.network(node.name),
        )


def _network(layout: RunLayout, name: str, model_cache: Path, inner: InnerMode) -> dict[str, object]:
    policies = {hospital: policy_file(layout, name, hospital) for hospital in list_hospitals(layout, name)}
    if inner is InnerMode.DEPLOYED:
        return {
            "sites": [
                {"name": site, "policy_digest": read_policy(file).digest} for site, file in policies.items()
            ]
        }
    return {
        "environment": "simulator",
        "model_cache": model_cache,
        "threads_per_site": THREADS_PER_HOSPITAL,
        "sites": [
            {
                "name": site,
                "data_folder": layout.data / name / site,
                "policy_file": file,
                "state_folder": file.parent.with_name("state"),
            }
            for site, file in policies.items()
        ],
    }
