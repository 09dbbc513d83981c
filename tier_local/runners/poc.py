"""Running an inner job in a temporary federation on this machine (proof-of-concept mode).

Unlike in the simulator, server and sites are the production processes, with their own kits and mutual TLS.
They are provisioned for one job. NVFlare's own POC mode is not used, because it shares one workspace between
all of a user's jobs.

However the job ends, even if this process is killed, its processes are stopped and its folder is removed.
"""

import contextlib
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from collegium.system.processes import ProcessTree
from collegium.system.retry import call_with_retry
from tier_local.errors import InvalidInputError, JobFailedError
from tier_local.job.exchange import Outcome, SiteFile
from tier_local.job.request import LOG_FILE, JobRequest
from tier_local.provisioning.admin_session import ServerUnavailableError
from tier_local.provisioning.kit import Kit, Role
from tier_local.provisioning.provision import build_admin_name, provision_locally
from tier_local.report import PROGRESS_FILE, Progress, Stage
from tier_local.runners.participant import build_sandboxed_command
from tier_local.runners.production import open_session, run_in_session

_SERVER_TIMEOUT_S = 60.0
"""How long a newly started server may be too busy to respond."""
_HOST = "localhost"
_PROJECT = "poc"
_POLL_SECONDS = 0.1


def run_poc(request: JobRequest) -> tuple[Outcome, memoryview | None]:
    """Run a job on a temporary NVFlare server and sites on this machine (proof-of-concept mode).

    Creates a throwaway CA and startup kits, and starts the same sandboxed processes as in production. All of
    them have exited when this returns or raises. The log and progress go to `request.out_folder`.

    Returns:
        The job's outcome, which may report a failure, and the averaged adapter's file if there is one.

    Raises:
        InvalidInputError: The network lacks `model_cache` or a site's `data_folder`.
        DeadlineExceededError: The deadline passed.
        JobFailedError: The federation did not start, or the job ended without an outcome.
    """
    unit = "steps" if request.kind == "train" else "records"
    Progress(stage=Stage.STARTING, done=0, total=1, unit=unit).write(request.out_folder / PROGRESS_FILE)
    with tempfile.TemporaryDirectory(prefix="collegium-poc-") as folder:
        scratch = Path(folder)
        with ProcessTree.create(exit_with_parent=request.exit_with_parent, scratch_folder=scratch) as tree:
            # Include the provisioning subprocesses in the tree.
            tree.mark_children()
            kits = _make_kits(request, scratch)
            processes = _start(request, kits, tree)
            _wait_for_server(request, kits[_HOST], processes)
            network = request.network.model_copy(
                update={"admin_kit": kits[build_admin_name(_PROJECT)].folder}
            )
            deployed = replace(request, network=network)

            def run() -> tuple[Outcome, memoryview | None]:
                with open_session(deployed) as session:
                    _wait_for_sites(request, session, processes)
                    return run_in_session(session, deployed)

            with _temporary_files_in(scratch):
                return call_with_retry(run, ServerUnavailableError, _SERVER_TIMEOUT_S)


@contextlib.contextmanager
def _temporary_files_in(folder: Path) -> Iterator[None]:
    """Put this process's temporary files into `folder`, which is removed even if it is killed."""
    before, tempfile.tempdir = tempfile.tempdir, str(folder)
    try:
        yield
    finally:
        tempfile.tempdir = before


def _make_kits(request: JobRequest, scratch: Path) -> dict[str, Kit]:
    network = request.network
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        port = int(listener.getsockname()[1])
    request.check_deadline()
    kits = provision_locally(scratch, _PROJECT, _HOST, port, sorted(site.name for site in network.sites)).kits
    for site in network.sites:
        if site.data_folder is None or network.model_cache is None:
            raise InvalidInputError("the network file must set model_cache and each site's data_folder")
        kit = kits[site.name]
        kit.write_site_file(
            SiteFile(
                site=site.name,
                data_folder=site.data_folder,
                model_cache=network.model_cache,
                threads=network.threads_per_site,
                device=network.device,
                attn_implementation=network.attn_implementation,
                progress_file=kit.workspace / "progress.json",
                process_file=kit.workspace / "process",
                recipient=f"the server of {network.name}",
                is_simulated=True,
                policy_file=site.policy_file,
                state_folder=site.state_folder,
            )
        )
    return kits


def _start(
    request: JobRequest, kits: Mapping[str, Kit], tree: ProcessTree
) -> dict[str, "subprocess.Popen[bytes]"]:
    log = os.open(request.out_folder / LOG_FILE, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    try:
        started = {}
        for name, kit in kits.items():
            if kit.role is not Role.ADMIN:
                command, environment = build_sandboxed_command(kit)
                started[name] = tree.start(
                    command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
                )
        return started
    finally:
        os.close(log)


def _wait_for_server(
    request: JobRequest, server: Kit, processes: Mapping[str, "subprocess.Popen[bytes]"]
) -> None:
    while True:
        with contextlib.suppress(OSError), socket.create_connection(server.server_address(), timeout=1.0):
            return
        _check_and_sleep(request, processes)


def _wait_for_sites(
    request: JobRequest, session: Any, processes: Mapping[str, "subprocess.Popen[bytes]"]
) -> None:
    """Wait until all sites have connected, because a job would start without the late ones."""
    sites = {site.name for site in request.network.sites}
    while sites - {client.name for client in session.get_connected_client_list()}:
        _check_and_sleep(request, processes)


def _check_and_sleep(request: JobRequest, processes: Mapping[str, "subprocess.Popen[bytes]"]) -> None:
    request.check_deadline()
    for name, process in processes.items():
        if process.poll() is not None:
            raise JobFailedError(
                f"the process of {name} ended with exit code {process.returncode} before the job; "
                f"the log is {request.out_folder / LOG_FILE}"
            )
    time.sleep(_POLL_SECONDS)
