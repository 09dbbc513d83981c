"""The NVFlare sites of the demo's hospitals.

Each network's NVFlare server is started by its node (``collegium node start``). Servers and sites stay up
between rounds.
"""

from collections.abc import Sequence
from pathlib import Path

from collegium.machine.commands import translate_errors
from collegium.machine.errors import MachineCommandError
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.services import BIN, READY_TIMEOUT_S
from deploy.consortium.deployed.supervisor import ConsortiumError, Supervisor
from deploy.consortium.hospitals import THREADS_PER_HOSPITAL, list_hospitals, pin_peers, policy_file
from deploy.consortium.layout import RunLayout
from deploy.node.setup import CA_FOLDER, SERVER_KIT, certify
from tier_local.provisioning import provision
from tier_local.provisioning.hospital import init_hospital, prepare_kit, render_settings
from tier_local.provisioning.kit import Kit
from tier_local.site.policy.schema import read_policy

_CONNECTED_LOG_LINE = "New client {}@"
"""What NVFlare's server logs when a site has connected."""


def start_hospitals(
    supervisor: Supervisor, layout: RunLayout, hosts: Hosts, network_names: Sequence[str], model_cache: Path
) -> None:
    """Provision and start every hospital's site, and wait until all have connected to their servers.

    The hospitals' policies must exist, and the servers must have been started.

    Args:
        supervisor: Runs the sites.
        layout: The run's paths.
        hosts: Where the servers and the sites run.
        network_names: The networks whose hospitals to start.
        model_cache: The folder that holds the base model.

    Raises:
        ConsortiumError: A site cannot be provisioned, a process exited, or a site did not connect in time.
    """
    sites = [(name, hospital) for name in network_names for hospital in list_hospitals(layout, name)]
    try:
        with translate_errors():
            for name in network_names:
                keys = {
                    each: _make_site(layout, name, each, model_cache) for each in list_hospitals(layout, name)
                }
                if read_policy(policy_file(layout, name, min(keys))).secure_aggregation:
                    pin_peers(layout, name, keys)
    except MachineCommandError as failure:
        raise ConsortiumError(failure.message) from failure
    servers = {name: Kit.load(layout.network(name) / SERVER_KIT) for name in network_names}
    # Wait for the servers first: a site that cannot connect retries only after ten seconds.
    supervisor.wait_for(
        lambda: all(
            hosts.network(name).accepts_connections(kit.server_address()[1]) for name, kit in servers.items()
        ),
        "the federations' servers to be ready",
        READY_TIMEOUT_S,
    )
    for name, hospital in sites:
        supervisor.launch(
            f"{name}-{hospital}",
            [BIN / "collegium", "hospital", "start", "--config", layout.hospital_settings(name, hospital)],
            host=hosts.hospital(name, hospital),
        )
    supervisor.wait_for(
        lambda: all(
            _CONNECTED_LOG_LINE.format(hospital)
            in (servers[name].folder / "log.txt").read_text(errors="replace")
            for name, hospital in sites
        ),
        "the hospitals to connect to their servers",
        READY_TIMEOUT_S,
    )


def _make_site(layout: RunLayout, network: str, name: str, model_cache: Path) -> str:
    """Provision a site, and return its key's fingerprint."""
    file = layout.hospital_settings(network, name)
    values = {
        "name": name,
        "network": network,
        "ca_fingerprint": provision.read_ca_fingerprint(layout.network(network) / CA_FOLDER),
        "data_folder": layout.data / network / name,
        "model_cache": model_cache,
        "kit": layout.federation(network) / name,
        "threads": THREADS_PER_HOSPITAL,
    }
    hospital = init_hospital(file, render_settings(values))
    key = provision.read_request(hospital.request_file).public_key_sha256
    signed, _ = certify(layout.node_settings(network), name, hospital.request_file.read_bytes(), key)
    hospital.signed_file(file).write_bytes(signed)
    prepare_kit(hospital, file)
    return key
