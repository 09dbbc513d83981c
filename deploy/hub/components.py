"""The hub's processes, and how each is started.

The configuration files of nginx and Flower are regenerated from hub.toml at every start, so they are never
stale.
"""

import os
import sys
from enum import StrEnum
from pathlib import Path
from typing import NoReturn

import tomlkit

from collegium.common.http.proxies import build_no_proxy_env
from collegium.common.machine.units import COLLEGIUM_PROGRAM
from collegium.common.system.forking import execute
from collegium.common.system.sandbox import NO_SANDBOX_VARIABLE
from collegium.common.system.supervisor import Isolation, Program, RestartPolicy, supervise
from deploy.hub.certificates import key_path
from deploy.hub.folders import PRIVATE_MODE, install_file, require_setting, superlink_folder
from deploy.hub.proxy import ProxySettings
from deploy.hub.superlink_client import CONNECTION
from orchestrator.cli import system_users
from orchestrator.cli.server import require_no_restore
from orchestrator.settings import Settings

_INHERITED_VARIABLES = (NO_SANDBOX_VARIABLE, "COLLEGIUM_COORDINATOR_JOURNAL", "COLLEGIUM_PROCESS_TREES")
"""Our variables that SuperLink and proxy inherit. Both are exposed, and others may hold passwords."""
_RESTART_POLICY = RestartPolicy(initial_delay_s=1.0, max_delay_s=30.0, reset_after_s=60.0)
_STOP_GRACE_S = 20.0


class Component(StrEnum):
    """One of the hub's processes."""

    CHAIN = "chain"
    API = "api"
    WORKER = "worker"
    SUPERLINK = "superlink"
    PROXY = "proxy"

    @property
    def user_suffix(self) -> str:
        """The suffix that is appended to the ``user`` setting to name this component's system user."""
        return {Component.SUPERLINK: system_users.SUPERLINK, Component.PROXY: system_users.PROXY}.get(
            self, system_users.HUB
        )


def list_components(settings: Settings) -> list[Component]:
    """Return the processes of this hub. The chain is one of them only if it is built in."""
    return [each for each in Component if each is not Component.CHAIN or settings.chain_port is not None]


def listen_addresses(settings: Settings) -> dict[Component, tuple[str, int]]:
    """Return the host and port on which the hub's API, SuperLink, proxy and built-in chain listen."""
    chain = {} if settings.chain_port is None else {Component.CHAIN: ("127.0.0.1", settings.chain_port)}
    return chain | {
        Component.API: (settings.host, settings.port),
        Component.SUPERLINK: ("127.0.0.1", settings.superlink_port),
        Component.PROXY: (settings.proxy_host, settings.proxy_address[1]),
    }


def supervise_components(settings: Settings) -> None:
    """Run the hub's components as subprocesses until a stop signal; restart any that exits."""
    start = [str(COLLEGIUM_PROGRAM), "hub", "start", "--only"]
    programs = [
        Program(component, [*start, component], isolation=Isolation.WATCHED_GROUP, stop_grace_s=_STOP_GRACE_S)
        for component in list_components(settings)
    ]
    supervise(programs, _RESTART_POLICY)


def exec_component(component: Component, settings: Settings) -> NoReturn:
    """Replace this process with the hub's proxy, SuperLink or chain, running as its system user.

    First rewrites nginx's configuration for the proxy. The proxy and the SuperLink do not inherit environment
    variables that may hold the hub's passwords.

    Raises:
        CommandError: A required setting or nginx is missing, or a restore is unfinished.
        OSError: A file cannot be written, or the program cannot be executed.
    """
    require_no_restore(settings)
    user = system_users.find_service_user(settings, component.user_suffix)
    if component is Component.PROXY:
        # nginx drops root itself, after binding its port and reading the certificate's key.
        proxy = ProxySettings.from_settings(settings)
        proxy.write()
        command = proxy.command()
        os.execve(command[0], command, _environment_without_settings())
    system_users.become(user)
    if component is Component.CHAIN:
        # Imported late, because every `collegium hub` command loads this module.
        from deploy.hub.builtin_chain.service import run_chain

        run_chain(settings)
    execute(_superlink_command(settings), superlink_environment(settings))


def flower_connection_file(settings: Settings) -> Path:
    """Return the path of the file that tells the worker where the SuperLink is."""
    return require_setting(settings.flower_home, "flower_home") / "config.toml"


def write_flower_connection(settings: Settings) -> None:
    """Write the file that tells the worker where the SuperLink is."""
    certificate = require_setting(settings.superlink_certificate_file, "superlink_certificate_file")
    connection = {"address": f"127.0.0.1:{settings.superlink_port}", "root-certificates": str(certificate)}
    text = "# Generated from hub.toml each time the worker starts.\n"
    text += tomlkit.dumps({"superlink": {"default": CONNECTION, CONNECTION: connection}})
    install_file(flower_connection_file(settings), text.encode(), PRIVATE_MODE)


def superlink_environment(settings: Settings) -> dict[str, str]:
    """Return the environment for Flower's server (SuperLink) and the round coordinators that it hosts.

    They cannot read hub.toml, so the settings that they need are added. Inherited ``COLLEGIUM_*`` and ``PG*``
    variables, which may hold passwords, are removed except for a few harmless ones.

    Raises:
        CommandError: ``coordinator_token_file`` is not set.
    """
    return _environment_without_settings() | {
        "FLWR_HOME": str(superlink_folder(settings)),
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
        **build_no_proxy_env(settings.host),
        "COLLEGIUM_URL": settings.local_url,
        "COLLEGIUM_COORDINATOR_TOKEN_FILE": str(
            require_setting(settings.coordinator_token_file, "coordinator_token_file")
        ),
        "COLLEGIUM_DEPLOYMENT_FILE": str(settings.deployment_file),
        "COLLEGIUM_REGISTERED_NODES_ONLY": "1",
    }


def _superlink_command(settings: Settings) -> list[str]:
    certificate = require_setting(settings.superlink_certificate_file, "superlink_certificate_file")
    return [
        *(sys.executable, "-P", "-m", "tier_global.flower.superlink", "--port", str(settings.superlink_port)),
        *("--enable-supernode-auth", "--disable-runtime-dependency-installation"),
        *("--ssl-certfile", str(certificate), "--ssl-keyfile", str(key_path(certificate))),
        *("--ssl-ca-certfile", str(certificate)),
    ]


def _environment_without_settings() -> dict[str, str]:
    return {
        name: value
        for name, value in os.environ.items()
        if name in _INHERITED_VARIABLES or not name.startswith(("COLLEGIUM_", "PG"))
    }
