"""The hub's SuperLink with the coordinators of its rounds: ``python -m tier_global.superlink OPTIONS``.

The options are those of Flower's ``flower-superlink``, which by itself runs whatever app somebody submits, as
its own user. Here it starts nothing (``--isolation process``): this process takes the runs, and conducts each
in a confined fork (``flower.tasks``, ``coordinator_process``).

A coordinator can read the coordinator's token and the deployment file, write its journal and its list of
connections, and connect to the SuperLink and the orchestrator. The SuperLink can read its certificate and
key, and write its own files. Neither can read a key of the relayer or the council.
"""

import argparse
import logging
import os
import secrets
import signal
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from collegium.http.proxies import find_outbound_port
from collegium.system.files import write_private
from collegium.system.sandbox import Sandbox, SandboxError, require_sandbox_support
from tier_global.flower.bundle import installed_bundle
from tier_global.flower_patches.server_app_runner import SERVER_APP_TASK_TYPES, run_server_app
from tier_global.flower_patches.task_executor import FlowerApi, TaskHandler, run_tasks
from tier_global.logs import configure_logging
from tier_global.superlink import server_app

_OWN_VARIABLES = "COLLEGIUM_"

log = logging.getLogger("collegium.coordinator")


@dataclass(frozen=True)
class SuperLinkSettings:
    """What this process has to know of ``flower-superlink``'s options, and the options."""

    options: tuple[str, ...]
    host: str
    port: int
    root_certificate: Path | None
    """None: its links are not encrypted."""
    reads: tuple[Path, ...]
    writes: tuple[Path, ...]

    @classmethod
    def from_options(cls, options: list[str]) -> "SuperLinkSettings":
        """From the command line; other options than these are the SuperLink's own matter."""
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
    """Be the SuperLink until a signal says stop or it ends; its exit code."""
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
    superlink = subprocess.Popen(
        sandbox.command(
            [
                *(sys.executable, "-P", "-m", "tier_global.superlink.daemon", str(os.getpid())),
                *(*settings.options, "--isolation", "process"),
                *("--superexec-auth-secret-file", str(secret_file)),
            ]
        ),
        env={name: value for name, value in os.environ.items() if not name.startswith(_OWN_VARIABLES)},
        stdin=subprocess.DEVNULL,
    )
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda _number, _frame: superlink.terminate())
    root = settings.root_certificate.read_bytes() if settings.root_certificate else None
    address = f"[{settings.host}]" if ":" in settings.host else settings.host
    api = FlowerApi(f"{address}:{settings.port}", root, secret_file.read_bytes())
    # What coordinators keep beside: so that nothing else of the SuperLink's folder is theirs.
    os.environ["FLWR_HOME"] = str(coordinators)
    handler = TaskHandler(
        task_types=SERVER_APP_TASK_TYPES,
        run=partial(run_server_app, api, server_app.app, (installed_bundle(),)),
        build_sandbox=partial(build_coordinator_sandbox, settings, coordinators, os.environ),
    )
    with api.executor_client() as client:
        while superlink.poll() is None:
            # A coordinator that is killed costs its own run only, which Flower notices within half a minute.
            run_tasks(client, handler, should_continue=lambda: superlink.poll() is None)
    return superlink.returncode


def build_coordinator_sandbox(
    settings: SuperLinkSettings, coordinators: Path, environment: Mapping[str, str]
) -> Sandbox:
    """What a coordinator keeps of the machine."""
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
