"""The sandbox profiles of the SuperNode, and of a process that handles one of the hub's messages.

The latter can read the signing key only if no separate signer holds it. The ``network`` table of
``node.toml`` belongs to the inner tier; it is scanned here only for the paths that the inner job needs.
"""

import hashlib
import shutil
import ssl
import tempfile
from collections.abc import Iterator
from pathlib import Path

from collegium.common.system.sandbox import Sandbox, SandboxError, require_sandbox_support
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig

_WRITABLE_KEYS = ("state_folder", "admin_kit", "tracking")
"""Keys in the ``network`` table that name folders to which the inner tier writes."""
_READABLE_KEYS = ("data_folder", "model_cache", "policy_file")
_TENSORBOARD_PREFIX = "tensorboard:"
"""Marks a ``tracking`` value as a folder."""


def build_node_sandbox(config: NodeConfig, scratch_folder: Path) -> Sandbox:
    """Build the sandbox profile (accessible paths) for a process that handles a message from the hub.

    The signing key is readable only if no separate signer process holds it. GPUs and Unix sockets are
    allowed. The sandbox is not entered here.

    Args:
        config: The node's settings. Writable folders that they name are created.
        scratch_folder: The folder for temporary files, from ``make_scratch_folder``.
    """
    config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    named = dict(_network_paths(config))
    own = [config.file, config.deployment_file, *filter(None, [config.hub_ca_file])]
    if config.signer_socket is None:
        own.append(config.key_file)
    return Sandbox(
        read=(*own, *(path for path, written in named.items() if not written)),
        write=(config.state_folder, scratch_folder, *(path for path, written in named.items() if written)),
        # Needed by the signer.
        unix_sockets=True,
        gpus=True,
    )


def build_supernode_sandbox(config: NodeConfig, scratch_folder: Path) -> Sandbox:
    """Build the sandbox profile of Flower's client daemon, which parses all that the hub sends.

    It can reach neither the signing keys nor the signer's socket, wherever the node runs.

    Args:
        config: The node's settings.
        scratch_folder: The folder for temporary files, from ``make_scratch_folder``.
    """
    # SSL_CERT_FILE may name a file outside of the system's folders.
    files = (config.hub_ca_file, config.flower_key_file, ssl.get_default_verify_paths().cafile)
    read = tuple(Path(file) for file in files if file is not None)
    return Sandbox(read=read, write=(config.state_folder, scratch_folder))


def make_scratch_folder(config: NodeConfig) -> Path:
    """Create the node's empty folder for temporary files, replacing any earlier one.

    It is the only part of the system's temporary folder that the sandbox allows. Its name is short because
    libraries may create sockets inside it, and socket paths are limited to 107 bytes.

    Raises:
        SetupError: The folder cannot be created, or an earlier one cannot be removed.
    """
    name = hashlib.sha256(str(config.state_folder.resolve()).encode()).hexdigest()[:12]
    folder = Path(tempfile.gettempdir()) / f"collegium-{name}"
    shutil.rmtree(folder, ignore_errors=True)
    try:
        folder.mkdir(mode=0o700)
    except OSError as error:
        raise SetupError(f"{folder} cannot be created: {error.strerror}") from error
    return folder


def require_node_sandbox() -> None:
    """Raise SetupError if sandboxing is unavailable and the operator has not opted out of it."""
    try:
        require_sandbox_support()
    except SandboxError as error:
        raise SetupError(str(error)) from error


def _network_paths(config: NodeConfig) -> Iterator[tuple[Path, bool]]:
    """Yield each path named in the ``network`` table, and whether it must be writable."""
    for name, value in _iter_strings("", config.network):
        if name not in (*_READABLE_KEYS, *_WRITABLE_KEYS):
            continue  # a hospital's name may equal the name of a folder
        if name == "tracking" and not value.startswith(_TENSORBOARD_PREFIX):
            continue  # a server's address
        path = (config.file.parent / value.removeprefix(_TENSORBOARD_PREFIX)).resolve()
        if name in _WRITABLE_KEYS:
            # The inner tier cannot create it from inside the sandbox.
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        # For a file, allow its folder, so that a replaced file stays readable. Never allow a folder that
        # contains the node's key; an empty string, for example, resolves to the node's own folder.
        for reached in (path.parent, path) if path.is_file() else (path,):
            if reached.exists() and not config.key_file.is_relative_to(reached):
                yield reached, name in _WRITABLE_KEYS
                break


def _iter_strings(name: str, value: object) -> Iterator[tuple[str, str]]:
    """Yield every string in a nested table, together with its key."""
    if isinstance(value, str):
        yield name, value
    elif isinstance(value, dict):
        for key, inner in value.items():
            yield from _iter_strings(key, inner)
    elif isinstance(value, list):
        for inner in value:
            yield from _iter_strings(name, inner)
