"""Serves a machine's API in a sandbox: ``python -m collegium.common.machine.api MODULE SETTINGS PARENT_PID``.

A failure exits with code 1, on which a supervisor retries. A broken API must not stop the site or the node.
"""

import os
import shutil
import socket
import ssl
import sys
import tempfile
import threading
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import uvicorn

from collegium.common.cli.output import CommandError, bad_input, print_status
from collegium.common.machine.api.app import MachineApi, create_app
from collegium.common.machine.api.notifications import start_notifier
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.errors import translate_errors
from collegium.common.notifications.destinations import load_destinations
from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.files import locked_folder
from collegium.common.system.processes import die_with_parent
from collegium.common.system.sandbox import SandboxError, enter_sandbox
from collegium.common.system.settings_file import resolve_paths, stop_when_changed
from collegium.common.web.connections import prepare_server

_SHUTDOWN_TIMEOUT_S = 5
_ACCEPTED_AT_ONCE = 4
"""Few, so that a new connection can present its token before a flood from the same address evicts it."""


class _Server(uvicorn.Server):
    """Lets many connections wait in the kernel, although asyncio accepts a whole `backlog` at once."""

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup(sockets)
        for listener in (each for server in self.servers for each in server.sockets):
            with socket.socket(fileno=os.dup(listener.fileno())) as duplicate:
                duplicate.listen(socket.SOMAXCONN)


def _serve(api: MachineApi, file: Path, scratch: Path) -> None:
    # Removes the uploads of a killed process, which may hold records.
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir(mode=0o700)
    os.chdir(scratch)
    os.environ["TMPDIR"] = os.environ["HOME"] = tempfile.tempdir = str(scratch)
    started_with, notify = api.read_startup_settings(file), api.read_notify_settings(file)

    @translate_errors()
    def apply_edit() -> bool:
        if api.apply_settings is not None:
            api.apply_settings(file)
        if (edited := api.read_notify_settings(file)) != notify:
            # An unusable URL must not take down an API that is running.
            load_destinations(edited.urls)
        return (api.read_startup_settings(file), edited) != (started_with, notify)

    settings, sandbox = api.configure(file)
    if settings is None:
        raise bad_input(f"{file} does not set `api`")
    settings = resolve_paths(file.parent, settings)
    app = create_app(api, file)
    config = uvicorn.Config(
        app,
        host=settings.host,
        port=settings.port,
        loop="asyncio",
        backlog=_ACCEPTED_AT_ONCE,
        # uvicorn does not know of the TLS layer, and would announce a plain URL.
        log_level="warning",
        proxy_headers=False,
        timeout_graceful_shutdown=_SHUTDOWN_TIMEOUT_S,
        **prepare_server(tls=_load_tls(settings)),
    )
    config.load()
    enter_sandbox(replace(sandbox, write=(file.parent, *sandbox.write)))
    # Only now, because the sandbox does not cover threads that exist already.
    stop_when_changed(file, apply_edit, CommandError)
    if api.run_in_background is not None:
        threading.Thread(target=api.run_in_background, args=(file,), daemon=True).start()
    app.state.notifier = start_notifier(notify, app.state.store, lambda: api.read_tasks(file))
    print_status(f"serving {settings.url}")
    _Server(config).run()


def _load_tls(settings: ApiSettings) -> ssl.SSLContext | None:
    if settings.certificate_file is None:
        return None
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(settings.certificate_file, settings.key_file)
    except OSError as error:
        raise bad_input(f"api.certificate_file or api.key_file is unusable: {error}") from error
    return context


def _main(module: str, file: Path, parent: int) -> None:
    die_with_parent(parent)
    try:
        with translate_errors():
            folder = ApiStore(file).folder
            try:
                with locked_folder(folder, blocking=False):
                    _serve(import_module(module).API, file, folder / "tmp")
            except BlockingIOError:
                raise bad_input("it is already running") from None
    except (CommandError, SandboxError) as error:
        sys.exit(f"the API cannot start: {error}")


if __name__ == "__main__":
    _main(sys.argv[1], Path(sys.argv[2]).resolve(), int(sys.argv[3]))
