"""How the networks of a local run come into the consortium: as ``docs/enrolment.md`` says."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from contracts.api.client.api import Client
from contracts.orders import Admit
from deploy.local.commands import Commands
from deploy.local.council import agreed
from deploy.local.hosts import Hosts
from deploy.local.layout import Layout, write_secret
from deploy.local.networks import NetworkNode
from deploy.local.supervisor import Supervisor
from deploy.local.system import BIN, HubAddresses

INVITE_LASTS_S = 3_600
TIMEOUT_S = 120.0
_SIDE_BY_SIDE = 2


def enrol_networks(
    supervisor: Supervisor,
    commands: Commands,
    layout: Layout,
    addresses: HubAddresses,
    hosts: Hosts,
    session: Client,
    nodes: Sequence[NetworkNode],
) -> None:
    """Invite every network, have its node bind its keys, approve it, and wait until the chain admits it.

    Raises:
        LauncherError: a network refuses, or is not admitted in time.
        HubError: the hub refuses, or does not answer.
    """
    for group, node in enumerate(nodes, start=1):
        invite = session.invite_network(node.name, group=group, lasts_s=INVITE_LASTS_S)
        write_secret(layout.invite(node.name), invite.secret)
    hand_in = partial(_hand_in, commands, layout, addresses, hosts)
    with ThreadPoolExecutor(_SIDE_BY_SIDE) as executor:
        numbers = list(executor.map(hand_in, nodes))
    for number in numbers:
        session.approve_enrolment(number)
    # The council knows the accounts from the networks themselves, not from the hub.
    admissions = [
        Admit(node=node.address, signer=node.address, group=group)
        for group, node in enumerate(nodes, start=1)
    ]
    expected = {node.address for node in nodes}
    with agreed(layout, *admissions):
        supervisor.wait_for(
            lambda: {node.node for node in session.nodes()} == expected,
            "the council to admit the nodes",
            TIMEOUT_S,
        )


def _hand_in(
    commands: Commands, layout: Layout, addresses: HubAddresses, hosts: Hosts, node: NetworkNode
) -> int:
    """The network's statement; the number of its enrolment."""
    envelope = commands.run_json(
        f"node-enrol-{node.name}",
        [
            *(BIN / "collegium", "node", "enrol", "--json"),
            *("--config", layout.network(node.name) / "node.json", "--name", node.name),
            *("--invite-file", layout.invite(node.name), "--flower-key", node.flower_key),
            *(() if node.certificate is None else ("--certificate", node.certificate)),
            *("--orchestrator-url", addresses.orchestrator_url),
        ],
        timeout_s=TIMEOUT_S,
        host=hosts.network(node.name),
    )
    return int(envelope["data"]["enrolment"])
