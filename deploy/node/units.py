"""The systemd units of a node (see ``docs/explanation/sandboxing.md``)."""

from pathlib import Path

from collegium.common.machine.units import (
    NO_GPU_DIRECTIVES,
    hide_paths,
    render_command,
    render_paths_directive,
    render_unit,
    want_units,
)
from collegium.common.system.api_settings import API_FOLDER
from collegium.common.system.privileges import find_owner, require_delegated
from deploy.node.setup import KEY_FILE, ROTATED_KEYS_FOLDER
from tier_global.node.config import NodeConfig
from tier_local.nvflare.provisioning.members import find_members_folder

_FIRST_UNPRIVILEGED_PORT = 1024
_MEMORY_LIMIT = ("# A malicious peer can send more data than fits in memory.", "MemoryMax=80%")
_PART_OF_NODE = ("PartOf=collegium-node.service",)


def render_node_units(settings_file: Path, config: NodeConfig, server_port: int | None) -> dict[str, str]:
    """Render the systemd units of a node, its signer, its server and its API, by file name. Writes nothing.

    The node's unit starts and stops the signer's and the server's, and cannot access their keys or the CA.
    The API's unit may change the settings and use the CA.

    Args:
        settings_file: The path of ``node.toml``. Unlike ``config.file``, its user cannot redirect it.
        config: Its content. The ``server_kit`` that it names may belong to another user.
        server_port: The server's port. One below 1024 needs a capability.

    Raises:
        UnsafePathError: This process is root, and ``server_kit`` is outside the node user's folder.
    """
    home, start = settings_file.parent, ["node", "start", "--config", settings_file]
    units = {}
    if (server_kit := config.server_kit) is not None:
        if (user := find_owner(settings_file)) is not None:
            require_delegated(server_kit, user)
        is_privileged = server_port is not None and server_port < _FIRST_UNPRIVILEGED_PORT
        capabilities = "CAP_NET_BIND_SERVICE" if is_privileged else ""
        units["collegium-server.service"] = render_unit(
            "a network's server",
            ["node", "start", "--server-kit", server_kit],
            [server_kit],
            [f"AmbientCapabilities={capabilities}", *NO_GPU_DIRECTIVES, *_MEMORY_LIMIT],
            unit_directives=_PART_OF_NODE,
            capabilities=capabilities,
        )
    if config.api is not None:
        units["collegium-node-api.service"] = render_unit(
            "a node's REST API", [*start, "--only=api"], [home], [hide_paths(server_kit), *NO_GPU_DIRECTIVES]
        )
    members = [find_members_folder(server_kit)] if server_kit else []
    directives = [
        render_paths_directive("ReadOnlyPaths", [settings_file, *members], "-"),
        hide_paths(config.ca_folder, server_kit, home / API_FOLDER),
        *NO_GPU_DIRECTIVES,
        *_MEMORY_LIMIT,
    ]
    if config.signer_socket is not None:
        units["collegium-signer.service"] = render_unit(
            "a node's signer", [*start, "--only=signer"], [home], directives, unit_directives=_PART_OF_NODE
        )
        directives += [
            # systemd hides only what exists when the service starts.
            render_command("ExecStartPre", ["mkdir", "-p", home / ROTATED_KEYS_FOLDER]),
            hide_paths(*dict.fromkeys((home / KEY_FILE, home / ROTATED_KEYS_FOLDER, config.key_file))),
            "# Otherwise /proc would show the keys, through the processes of the other units.",
            "PrivateUsers=true",
        ]
    start.append("--only=supernode")
    node = render_unit("a network's node", start, [home], directives, unit_directives=want_units(units))
    return {"collegium-node.service": node, **units}
