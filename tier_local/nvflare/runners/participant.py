"""Supervisor for a long-running NVFlare server or site.

`serve` runs NVFlare in its own process tree and restarts it when it exits. It holds a file lock in the kit's
folder, which the kernel releases however the process dies, so `get_running_pid` is never stale. NVFlare's
processes are sandboxed (see `sandbox_profiles`); the supervisor is not, and therefore also connects a site
to its server, and starts its workers through SSH or Slurm.
"""

import contextlib
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO

from cryptography.x509 import NameOID

from collegium.common.machine.errors import MachineStateError
from collegium.common.system import forking
from collegium.common.system.checks import check_loopback_sandbox
from collegium.common.system.files import try_instance_lock, try_lock
from collegium.common.system.processes import ProcessTree
from collegium.common.system.sandbox import SandboxError, require_sandbox_support
from collegium.common.system.supervisor import SignalWaiter
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.nvflare.provisioning.connection import relay_to_server
from tier_local.nvflare.provisioning.kit import Kit, KitRole, get_subject
from tier_local.nvflare.provisioning.kit_checks import check_certificate
from tier_local.nvflare.provisioning.members import MEMBERS_VARIABLE, find_members_folder, read_members
from tier_local.nvflare.runners.environment import (
    SERVER_ENVIRONMENT,
    SITE_ENVIRONMENT,
    build_federation_environment,
)
from tier_local.nvflare.runners.sandbox_profiles import (
    build_kit_profile,
    make_workspace,
    prepare_site_state,
    scratch_folder,
)
from tier_local.site.policy.privacy_budget import update_marks
from tier_local.site.settings import SiteFile
from tier_local.site.workers.launcher import serve_launches

LOG_FILE = "collegium.log"
MAX_LOG_BYTES = 64 << 20

_LOCK_FILE = "running"
_MODULE = "tier_local.nvflare.main_process"
_GRACE_SECONDS = 5.0
_STARTUP_SECONDS = 20.0
"""An exit this soon after the first start indicates a permanent problem, such as a port in use."""
_RESTART_SECONDS = 5.0
_DAY_SECONDS = 86_400.0
_MARKS_INTERVAL_SECONDS, _MARKS_TIMEOUT_SECONDS = 600.0, 60.0


def serve(kit: Kit) -> None:
    """Run a kit's NVFlare server or site in a sandbox until SIGTERM, SIGINT or SIGHUP, then stop it.

    Installs handlers for these signals, locks the kit against a second instance, and logs to `collegium.log`
    in the kit's folder. NVFlare is restarted when it exits, as a site does if a busy server ignores its
    registration.

    Raises:
        InvalidInputError: The kit is an admin's, lacks the site's settings, is already running or has an
            invalid certificate, or sandboxing is unavailable. A server lacks its member list or the
            permission to use its port.
        JobFailedError: NVFlare exited right after its first start, or its watchdog process was killed.
    """
    forking.keep_fork_server()
    _require_servable(kit)
    signals = SignalWaiter()
    plan = SiteFile.load(kit.site_files_folder, kit.name).worker_plan if kit.role is KitRole.SITE else None
    with (
        (kit.folder / _LOCK_FILE).open("a+b") as lock,
        serve_launches(plan) as launcher_environment,
        relay_to_server(kit) as relay_environment,
        _maintain_marks(kit),
    ):
        _acquire_lock(lock, kit)
        kit.update_storage_paths()
        has_settled = False
        while True:
            started_s = time.monotonic()
            with ProcessTree(grace_seconds=_GRACE_SECONDS) as tree:
                exit_code = _run(kit, tree, signals, launcher_environment | relay_environment)
            if exit_code is None:
                return
            message = f"NVFlare ended with exit code {exit_code}; the log is {kit.folder / LOG_FILE}"
            has_settled |= exit_code < 0 or time.monotonic() - started_s > _STARTUP_SECONDS
            if not has_settled:
                raise JobFailedError(message)
            sys.stderr.write(f"{message}; restarting it\n")
            signals.sleep(_RESTART_SECONDS)
            if signals.should_stop:
                return


@contextlib.contextmanager
def _maintain_marks(kit: Kit) -> Iterator[None]:
    """Mark a site's state before its sandbox starts, and regularly remove the marks that it piles up."""
    if kit.role is not KitRole.SITE:
        yield
        return
    state_folder = SiteFile.load(kit.site_files_folder, kit.name).state_folder
    is_marked, should_stop = threading.Event(), threading.Event()

    def repeat() -> None:
        update_marks(state_folder)
        is_marked.set()
        while not should_stop.wait(_MARKS_INTERVAL_SECONDS):
            update_marks(state_folder)

    # In a thread, because the site can hold the log's lock for ever.
    threading.Thread(target=repeat, name="marks", daemon=True).start()
    is_marked.wait(_MARKS_TIMEOUT_SECONDS)
    try:
        yield
    finally:
        should_stop.set()


def _run(
    kit: Kit, tree: ProcessTree, signals: SignalWaiter, launcher_environment: dict[str, str]
) -> int | None:
    """Run NVFlare once; return its exit code, or None if a stop signal arrived."""
    command, environment = build_sandboxed_command(kit)
    environment |= launcher_environment
    with (kit.folder / LOG_FILE).open("ab") as log:
        process = forking.popen(
            command, env=tree.environment(environment), stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    forking.stop_kept_fork_server()
    next_certificate_check_s = 0.0
    while not signals.should_stop:
        if time.monotonic() >= next_certificate_check_s:
            next_certificate_check_s = time.monotonic() + _DAY_SECONDS
            if (found := check_certificate(kit, datetime.now(UTC))).state != "ok":
                sys.stderr.write(f"{kit.name}, {found.name}: {found.detail}\n")
        rotate_log(kit)
        if (exit_code := process.poll()) is not None:
            return exit_code
        if not tree.has_watchdog:
            raise JobFailedError("the watchdog of the kit's processes was killed")
        signals.wait()
    return None


def rotate_log(kit: Kit) -> None:
    """Copy an NVFlare server's or site's log to `collegium.log.1` and empty it, if over `MAX_LOG_BYTES`.

    Other hospitals can make NVFlare log without limit. Truncating in place lets writers keep the file open.
    """
    log = kit.folder / LOG_FILE
    # A full disk or a deleted log must not stop the process.
    with contextlib.suppress(OSError):
        if log.stat().st_size > MAX_LOG_BYTES:
            try:
                shutil.copyfile(log, log.with_name(f"{LOG_FILE}.1"))
            finally:
                os.truncate(log, 0)


def get_running_pid(kit: Kit) -> int | None:
    """Return the id of the process that runs a startup kit's NVFlare server or site, or None if stopped."""
    try:
        with (kit.folder / _LOCK_FILE).open("rb") as lock:
            if not try_lock(lock, shared=True):
                return int(lock.read() or b"0") or None
    except FileNotFoundError:
        pass
    return None


def upgrade_kit(folder: Path) -> None:
    """Write this version's NVFlare settings into a kit. Raises `MachineStateError` if the kit is in use."""
    if get_running_pid(kit := Kit.load(folder)) is not None:
        raise MachineStateError(f"the {kit.role} is running: stop it first", "running")
    kit.write_local_config()


def has_changed_since_start(kit: Kit, file: Path) -> bool:
    """Return whether a file was modified after the running server or site of a kit started."""
    return file.stat().st_mtime_ns > (kit.folder / _LOCK_FILE).stat().st_mtime_ns


def _acquire_lock(lock: BinaryIO, kit: Kit) -> None:
    if not try_instance_lock(lock):
        raise InvalidInputError(f"the kit {kit.folder} is already running as process {get_running_pid(kit)}")
    lock.truncate(0)
    lock.write(str(os.getpid()).encode())
    lock.flush()


def _require_servable(kit: Kit) -> None:
    if kit.role is KitRole.ADMIN:
        raise InvalidInputError(
            f"{kit.folder} has the role {kit.role}; only a server or site kit can be started"
        )
    build_kit_profile(kit)
    if (found := check_certificate(kit, datetime.now(UTC))).state == "failed":
        raise InvalidInputError(f"{kit.name}, {found.name}: {found.detail}")
    try:
        require_sandbox_support()
    except SandboxError as error:
        raise InvalidInputError(str(error)) from error
    if kit.role is KitRole.SERVER:
        read_members(find_members_folder(kit.folder))
        _require_port_permission(kit.server_address()[1])
    elif (found := check_loopback_sandbox()).state == "failed":
        raise InvalidInputError(found.detail)
    elif found.state == "note":
        sys.stderr.write(f"{kit.name}, {found.name}: {found.detail}\n")


def _require_port_permission(port: int) -> None:
    """Fail if the server may not listen; NVFlare would keep running and only log that."""
    # Other errors may be temporary: a killed server can still hold the port.
    with socket.socket() as probe, contextlib.suppress(OSError):
        try:
            probe.bind(("127.0.0.1", port))
        except PermissionError:
            raise InvalidInputError(
                f"the server may not listen on port {port}: start it through its systemd unit, which grants "
                f"CAP_NET_BIND_SERVICE, or set the sysctl net.ipv4.ip_unprivileged_port_start={port}"
            ) from None


def build_sandboxed_command(kit: Kit) -> tuple[list[str], dict[str, str]]:
    """Return the command and environment that run a startup kit's NVFlare server or site in a sandbox.

    Also creates the kit's writable folders and symlinks, and empties its folder for temporary files.

    Raises:
        InvalidInputError: A site's kit lacks the site's settings.
    """
    is_site = kit.role is KitRole.SITE
    compilation = prepare_site_state(SiteFile.load(kit.site_files_folder, kit.name)) if is_site else {}
    profile = build_kit_profile(kit)
    make_workspace(kit, profile)
    scratch = str(scratch_folder(kit))
    environment = build_environment(kit) | compilation | {"TMPDIR": scratch, "HOME": scratch}
    own = [f"uid={kit.name}"] if is_site else []
    command = [
        *(sys.executable, "-P", "-m", _MODULE, "-m", str(kit.workspace), "-s", kit.startup_file_name),
        *("--set", "secure_train=true", *own),
        *(f"org={get_subject(kit.certificate(), NameOID.ORGANIZATION_NAME)}", "config_folder="),
    ]
    return profile.command(command), environment


def build_environment(kit: Kit) -> dict[str, str]:
    """Return the environment of a startup kit's NVFlare processes.

    These cover threads, memory allocation and timeouts, and keep Hugging Face libraries offline.

    Raises:
        InvalidInputError: A site's kit lacks the site's settings.
    """
    is_site = kit.role is KitRole.SITE
    threads = SiteFile.load(kit.site_files_folder, kit.name).threads if is_site else 1
    environment = build_federation_environment(threads, kit.site_files_folder)
    if is_site:
        return environment | SITE_ENVIRONMENT
    return environment | SERVER_ENVIRONMENT | {MEMBERS_VARIABLE: str(find_members_folder(kit.folder))}
