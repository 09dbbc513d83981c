"""Runs the hub's SuperLink and its round coordinators: ``python -m tier_global.flower.superlink OPTIONS``.

The options are those of ``flower-superlink``. By default that command runs any submitted app as its own user.
Here it starts nothing (``--isolation process``): this process claims the runs and executes each in a
sandboxed fork (see ``tier_global.flower.patches``).

A coordinator can read its API token and the deployment file, write its journal and node ID cache, and connect
to the SuperLink and the hub. The SuperLink can read its TLS certificate and key and write its own folder.
Neither can read the relayer's or the council's keys.
"""

import argparse
import os
import secrets
import signal
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from collegium.common.http.proxies import find_outbound_port
from collegium.common.system import forking
from collegium.common.system.files import write_private
from collegium.common.system.sandbox import Sandbox, SandboxError, require_sandbox_support
from tier_global.flower.bundle import installed_bundle
from tier_global.flower.patches.server_app_runner import SERVER_APP_TASK_TYPES, run_server_app
from tier_global.flower.patches.task_executor import FlowerApi, TaskHandler, run_tasks
from tier_global.flower.superlink import server_app
from tier_global.logs import configure_logging

_OWN_VARIABLES = "COLLEGIUM_"


@dataclass(frozen=True)
class SuperLinkSettings:
    """The options of ``flower-superlink``, and the values that this process needs from them."""

    options: tuple[str, ...]
    host: str
    port: int
    root_certificate: Path | None
    """The CA certificate, or None without TLS."""
    reads: tuple[Path, ...]
    writes: tuple[Path, ...]

    @classmethod
    def from_options(cls, options: list[str]) -> "SuperLinkSettings":
        """Extract the address, TLS files and log folder from ``flower-superlink`` options.

        All options, including unknown ones, are kept to be passed on.
        """
        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        parser.add_argument("--insecure", action="store_true")
        parser.add_argument("--host", default="127.0.0.1")
        parser.add_argument("--port", type=int, default=8000)
        parser.add_argument("--log-file", type=Path)
        for name in ("--ssl-certfile", "--ssl-keyfile", "--ssl-ca-certfile"):
            parser.add_argument(name, type=Path)
        known, _ = parser.parse_known_args(options)
        tls = (known.ssl_certfile, known.ssl_keyfile, known.ssl_ca_certfile)
        return cls(
            options=tuple(options),
            host=known.host,
            port=known.port,
            root_certificate=None if known.insecure else known.ssl_ca_certfile,
            reads=tuple(path for path in tls if path is not None),
            writes=() if known.log_file is None else (known.log_file.absolute().parent,),
        )


def main() -> int:
    """Run Flower's server (SuperLink) in a sandbox, and each round coordinator in a sandboxed fork.

    Writes a new secret with which it authenticates to the SuperLink, and stops the SuperLink on SIGTERM,
    SIGINT or SIGHUP. Returns its exit code. Exits at once if sandboxing is required and unavailable.
    """
    forking.keep_fork_server()
    settings = SuperLinkSettings.from_options(sys.argv[1:])
    configure_logging()
    try:
        require_sandbox_support()
    except SandboxError as error:
        sys.exit(str(error))
    home = server_app.flower_home()
    coordinators = home / "coordinators"
    coordinators.mkdir(parents=True, exist_ok=True)
    secret_file = home / "superexec.secret"
    write_private(secret_file, secrets.token_hex(32))
    sandbox = Sandbox(read=settings.reads, write=(home, *settings.writes))
    superlink = forking.popen(
        sandbox.command(
            [
                *(sys.executable, "-P", "-m", "tier_global.flower.superlink.daemon", str(os.getpid())),
                *(*settings.options, "--isolation", "process"),
                *("--superexec-auth-secret-file", str(secret_file)),
            ]
        ),
        env={name: value for name, value in os.environ.items() if not name.startswith(_OWN_VARIABLES)},
        stdin=subprocess.DEVNULL,
    )
    forking.stop_kept_fork_server()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda _number, _frame: superlink.terminate())
    root = settings.root_certificate.read_bytes() if settings.root_certificate else None
    address = f"[{settings.host}]" if ":" in settings.host else settings.host
    api = FlowerApi(f"{address}:{settings.port}", root, secret_file.read_bytes())
    # Coordinators get their own Flower home, so they cannot reach the SuperLink's other files.
    os.environ["FLWR_HOME"] = str(coordinators)
    handler = TaskHandler(
        task_types=SERVER_APP_TASK_TYPES,
        run=partial(run_server_app, api, server_app.app, (installed_bundle(),)),
        build_sandbox=partial(build_coordinator_sandbox, settings, coordinators, os.environ),
    )
    run_tasks(api, handler, should_continue=lambda: superlink.poll() is None)
    return superlink.returncode


def build_coordinator_sandbox(
    settings: SuperLinkSettings, coordinators: Path, environment: Mapping[str, str]
) -> Sandbox:
    """Build the sandbox profile of a coordinator process, creating its journal file if needed.

    Args:
        settings: The SuperLink's options, which give its port.
        coordinators: The folder that coordinators may write to.
        environment: Variables that name the token file, deployment file, journal and hub URL.
    """
    named = [
        Path(environment[name])
        for name in (server_app.TOKEN_VARIABLE, server_app.DEPLOYMENT_VARIABLE)
        if name in environment
    ]
    journal = environment.get(server_app.JOURNAL_VARIABLE)
    if journal:
        Path(journal).touch(mode=0o600)
    hub_port = find_outbound_port(environment.get(server_app.URL_VARIABLE, ""))
    return Sandbox(
        read=tuple(path for path in named if path.exists()),
        write=(coordinators, *([Path(journal)] if journal else [])),
        connect_ports=(settings.port, *([hub_port] if hub_port else [])),
    )


if __name__ == "__main__":
    sys.exit(main())
