"""Settings and uploads for benchmarks that run a real coordinator and real nodes."""

from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from collegium.client import artifacts
from collegium.client.session import Session
from contracts.adapter.adapter_file import write_tensors
from contracts.adapter.manifest import Manifest, NamedTensor
from contracts.digests import file_digest
from orchestrator.common.clock import SystemClock
from orchestrator.database import connect_database
from orchestrator.identity.tokens import TokenService
from tests.bench.chain import Consortium, set_up
from tests.support.node_settings import set_settings
from tests.support.orchestrator_rig import Network
from tier_global.flower.bundle import installed_bundle


def start_hub(stack: ExitStack, folder: Path, nodes: int) -> Consortium:
    """Start a hub whose worker uses the SuperLink of a `FlowerRig` in `folder/flower`. Start that later."""
    (flower := folder / "flower").mkdir()
    return set_up(
        stack,
        folder,
        nodes,
        COLLEGIUM_FLOWER_HOME=str(flower / "client-home"),
        # The worker needs this to write its connection file, which the rig replaces with one without TLS.
        COLLEGIUM_SUPERLINK_CERTIFICATE_FILE=str(flower / "unused.pem"),
    )


def upload_adapter(hub: Consortium, folder: Path, manifest: Manifest, tensors: Iterable[NamedTensor]) -> str:
    """Store an adapter at the hub, and return its digest."""
    write_tensors(manifest, tensors, file := folder / "initial-adapter")
    token = hub.session.headers["Authorization"].removeprefix("Bearer ")
    with Session(str(hub.session.base_url), token, timeout_s=120) as session:
        artifacts.upload(session, digest := file_digest(file), file)
    file.unlink()
    return digest


def build_coordinator_environment(hub: Consortium, folder: Path, url: str) -> dict[str, str]:
    """Issue a coordinator's token, and return the environment in which it finds the hub at ``url``."""
    database = connect_database(hub.database_url)
    (folder / "coordinator-token").write_text(
        TokenService(database, SystemClock()).issue("coordinator", "coordinator")
    )
    database.close()
    return {
        "COLLEGIUM_URL": url,
        "COLLEGIUM_COORDINATOR_TOKEN_FILE": str(folder / "coordinator-token"),
        "COLLEGIUM_DEPLOYMENT_FILE": str(folder / "deployment.json"),
    }


def write_node(hub: Consortium, folder: Path, member: Network, **settings: Any) -> Path:
    """Write a node's key and settings, and return the path of its ``node.toml``."""
    config = folder / "nodes" / member.address / "node.toml"
    config.parent.mkdir(parents=True)
    config.with_name("node.key").touch(mode=0o600)
    config.with_name("node.key").write_text("0x" + member.key.hex())
    set_settings(
        config,
        address=member.address,
        rpc_url=hub.anvil.rpc_url,
        deployment_file=str(folder / "deployment.json"),
        reports_status=False,
        validates_models=False,
        delivers_models=False,
        allowed_bundles=[installed_bundle()],
        **settings,
    )
    return config
