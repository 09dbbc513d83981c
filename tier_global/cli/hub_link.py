"""Hub clients and API tokens for a node's commands."""

from pathlib import Path

from collegium.system.privileges import create_folders, require_root_only
from contracts.protocol.views import TaskView
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from tier_global.cli.sign_in import sign_in
from tier_global.keys import SigningKey
from tier_global.node.config import NodeConfig
from tier_global.node.factory import build_hub_transport, read_deployment
from tier_global.rounds.hub_client import HttpHub


def connect_hub(config: NodeConfig, token: str | None) -> HttpHub:
    """Create a client for the node's hub that authenticates with `token`, or not at all if it is None."""
    return HttpHub(config.hub_url, token, build_hub_transport(config))


def request_token(config: NodeConfig, key: SigningKey) -> str:
    """Sign in to the node's hub with `key`, and return an operator token that is valid for one hour.

    Raises:
        NodeRefusalError: The hub's challenge is not safe to sign.
        HubError: The hub is unreachable or rejects the sign-in.
    """
    return sign_in(config.hub_url, config.address, read_deployment(config), key, build_hub_transport(config))


def download_model(hub: HttpHub, task: TaskView, folder: Path) -> tuple[Path, Path]:
    """Download a task's spec and latest adapter into a folder, and return the two files.

    Raises:
        HubError: The hub is unreachable, or a file does not match its digest on chain.
    """
    spec, adapter = folder / "task.json", folder / "adapter.safetensors"
    create_folders(folder)
    require_root_only(folder)
    hub.download(task.terms.spec_digest, spec, MAX_SPEC_BYTES)
    hub.download(task.parent_digest, adapter, TaskSpec.parse(spec.read_bytes()).parent_manifest.file_bytes)
    return spec, adapter
