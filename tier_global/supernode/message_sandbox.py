"""What a process keeps of the machine that answers a message of the hub's, and the inner job that it starts.

The signing key is among it only where no signer holds it. The settings' table ``network`` is not
this package's to understand, but what it names the inner job needs.
"""

import hashlib
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

from collegium.system.sandbox import Sandbox, SandboxError, require_sandbox_support
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig

_WRITABLE_KEYS = ("state_folder", "admin_kit", "tracking")
"""Where in the table ``network`` folders are named that the inner tier writes to."""
_READABLE_KEYS = ("data_folder", "model_cache", "policy_file")
_TENSORBOARD_PREFIX = "tensorboard:"
"""What comes before it in ``tracking``."""


def build_node_sandbox(config: NodeConfig, scratch_folder: Path) -> Sandbox:
    """What the node of ``config`` needs to answer."""
    named = dict(_network_paths(config))
    own = [config.file, config.deployment_file, *filter(None, [config.hub_ca_file])]
    if config.signer_socket is None:
        own.append(config.key_file)
    command = [Path(word) for word in config.inner_command or () if Path(word).is_file()]
    return Sandbox(
        read=(*own, *command, *(path for path, written in named.items() if not written)),
        write=(config.state_folder, scratch_folder, *(path for path, written in named.items() if written)),
        # The signer's, and NVFlare's simulator has some.
        unix_sockets=True,
        gpus=True,
    )


def make_scratch_folder(config: NodeConfig) -> Path:
    """An empty folder for temporary files, the only one among the system's that these processes reach.

    What killed processes left in it is gone. Its name is short, because NVFlare makes sockets below it, and
    the path of a socket has 107 bytes at most.

    Raises:
        SetupError: there is one already that cannot be removed.
    """
    name = hashlib.sha256(str(config.state_folder.resolve()).encode()).hexdigest()[:12]
    folder = Path(tempfile.gettempdir()) / f"collegium-{name}"
    shutil.rmtree(folder, ignore_errors=True)
    try:
        folder.mkdir(mode=0o700)
    except OSError as error:
        raise SetupError(f"{folder} cannot be made: {error.strerror}") from error
    return folder


def require_node_sandbox() -> None:
    """Raise SetupError where processes cannot be confined, and the operator has not allowed that."""
    try:
        require_sandbox_support()
    except SandboxError as error:
        raise SetupError(str(error)) from error


def _network_paths(config: NodeConfig) -> Iterator[tuple[Path, bool]]:
    """The files and folders that the table ``network`` names, and whether each is written to."""
    for name, value in _iter_strings("", config.network):
        if name not in (*_READABLE_KEYS, *_WRITABLE_KEYS):
            continue  # a hospital may be called like a folder of the node's
        if name == "tracking" and not value.startswith(_TENSORBOARD_PREFIX):
            continue  # a server's address
        path = (config.file.parent / value.removeprefix(_TENSORBOARD_PREFIX)).resolve()
        if name in _WRITABLE_KEYS:
            # The inner tier would make it, and could not.
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        # Of a file its folder, so that one which takes its place is read too. None that holds the node's key:
        # an empty text, say, names the folder of the node.
        for reached in (path.parent, path) if path.is_file() else (path,):
            if reached.exists() and not config.key_file.is_relative_to(reached):
                yield reached, name in _WRITABLE_KEYS
                break


def _iter_strings(name: str, value: object) -> Iterator[tuple[str, str]]:
    """All texts in a table, each with the name that it has."""
    if isinstance(value, str):
        yield name, value
    elif isinstance(value, dict):
        for key, inner in value.items():
            yield from _iter_strings(key, inner)
    elif isinstance(value, list):
        for inner in value:
            yield from _iter_strings(name, inner)
