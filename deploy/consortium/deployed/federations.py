"""The NVFlare sites of the run's hospitals.

Each network's NVFlare server is started by its node (``collegium node start``). Servers and sites stay up
between rounds.
"""

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor

from collegium.common.machine.errors import translate_errors
from deploy.consortium.consortium import Consortium
from deploy.consortium.deployed.hosts import Hosts
from deploy.consortium.deployed.services import BIN, READY_TIMEOUT_S
from deploy.consortium.deployed.supervisor import Supervisor
from deploy.node.setup import CA_FOLDER, SERVER_KIT, certify_local_hospital
from tier_local.nvflare.provisioning import provision
from tier_local.nvflare.provisioning.hospital import init_hospital, prepare_kit, render_settings
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.site.policy.defaults import write_policy

_CONNECTED_LOG_LINE = "New client {}@"
"""What NVFlare's server logs when a site has connected."""


def start_hospitals(supervisor: Supervisor, consortium: Consortium, hosts: Hosts) -> None:
    """Provision and start every hospital's site, and wait until all have connected to their servers.

    The servers must have been started.

    Args:
        supervisor: Runs the sites.
        consortium: The hospitals.
        hosts: Where the servers and the sites run.

    Raises:
        CommandError: A site cannot be provisioned, a process exited, or a site did not connect in time.
    """
    layout, networks = consortium.layout, consortium.data_folders
    sites = [(name, hospital) for name, hospitals in networks.items() for hospital in hospitals]

    def provision_sites(name: str) -> None:
        _pin_peers(consortium, name, {each: _make_site(consortium, name, each) for each in networks[name]})

    with translate_errors(), ThreadPoolExecutor() as pool:
        list(pool.map(provision_sites, networks))
    servers = {name: Kit.load(layout.network(name) / SERVER_KIT) for name in networks}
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


def _make_site(consortium: Consortium, network: str, name: str) -> str:
    """Provision a site, and return its key's fingerprint."""
    layout = consortium.layout
    file = layout.hospital_settings(network, name)
    values = {
        "name": name,
        "network": network,
        "ca_fingerprint": provision.read_ca_fingerprint(layout.network(network) / CA_FOLDER),
        "data_folder": consortium.data_folders[network][name],
        "model_cache": consortium.model_cache,
        "kit": layout.federation(network) / name,
        "threads": consortium.threads,
    }
    hospital = init_hospital(file, render_settings(values))
    certify_local_hospital(layout.node_settings(network), file)
    return prepare_kit(hospital, file).read_key_fingerprint()


def _pin_peers(consortium: Consortium, network: str, fingerprints: Mapping[str, str]) -> None:
    """Replace the simulated keys in the hospitals' policies with those of their certificates."""
    for hospital, policy in consortium.read_policies(network).items():
        if policy.peers:
            peers = {name: fingerprints[name] for name in policy.peers}
            fields = policy.model_dump(mode="json", by_alias=True) | {"peers": peers}
            write_policy(consortium.layout.policy_file(network, hospital), fields)
