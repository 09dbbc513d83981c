"""Results of the ``doctor`` commands, and the checks that hub, node and hospital share."""

import shutil
import subprocess
import sys
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from pydantic import BaseModel, ConfigDict

from collegium.common.system.sandbox import (
    NO_SANDBOX_VARIABLE,
    Sandbox,
    SandboxError,
    describe_sandbox_support,
    require_sandbox_support,
    restricts_ports,
)
from contracts.sanitize import sanitize_line

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

RENEWAL_WINDOW_DAYS = 30
"""A certificate that expires within this many days should be renewed."""
_FULL_DISK_BYTES = 64 << 20
MIN_FREE_BYTES = 2 << 30
_PROBE_TIMEOUT_S = 120
_PRINT_INTERFACE = (
    "from socket import *; print(socket().getsockopt(SOL_SOCKET, SO_BINDTODEVICE, 16)[:-1].decode())"
)

CheckState = Literal["ok", "note", "failed"]
"""A check's outcome. ``note`` warns that something will stop working soon, or awaits a later setup step."""


class Check(BaseModel):
    """The result of one check. ``detail`` says what was found and, unless it is ok, what to do."""

    model_config = ConfigDict(frozen=True)

    name: str
    state: CheckState
    detail: str


class DoctorReport(BaseModel):
    """The result of a hospital's or a node's doctor. It is ok if no check failed."""

    is_ok: bool
    checks: list[Check]


def ok(name: str, detail: str) -> Check:
    """Return the result of a ``doctor`` health check that passed."""
    return Check(name=name, state="ok", detail=detail)


def note(name: str, detail: str) -> Check:
    """Return a ``doctor`` health check's warning: action is needed, but nothing is broken yet."""
    return Check(name=name, state="note", detail=detail)


def failed(name: str, detail: str) -> Check:
    """Return the result of a ``doctor`` health check that failed."""
    return Check(name=name, state="failed", detail=detail)


def all_pass(checks: Iterable[Check]) -> bool:
    """Return whether no check failed; warnings count as passed."""
    return all(check.state != "failed" for check in checks)


def format_checks(checks: Iterable[Check]) -> str:
    """Format one line per check, sanitized because details may quote untrusted text."""
    marks = {"ok": "ok    ", "note": "note  ", "failed": "FAILED"}
    return "\n".join(sanitize_line(f"{marks[check.state]} {check.name}: {check.detail}") for check in checks)


def check_sandbox() -> Check:
    """Return a ``doctor`` result that says whether the kernel supports the process sandbox (Landlock).

    Without Landlock the result is a failure, or only a warning if ``COLLEGIUM_NO_SANDBOX`` is 1.
    """
    try:
        return (ok if require_sandbox_support() else note)("sandbox", describe_sandbox_support()[1])
    except SandboxError as error:
        return failed("sandbox", str(error))


def check_loopback_sandbox() -> Check:
    """Start a process in a loopback-only sandbox, and return a ``doctor`` result with what is enforced."""
    name = "connections"
    command = Sandbox(loopback_only=True).command([sys.executable, "-I", "-S", "-c", _PRINT_INTERFACE])
    probe = subprocess.run(command, capture_output=True, text=True, timeout=_PROBE_TIMEOUT_S, check=False)
    if probe.returncode != 0:
        return failed(name, probe.stderr.strip().rpartition("\n")[2])
    if probe.stdout.strip() != "lo":
        return note(name, f"TCP is not restricted, which {NO_SANDBOX_VARIABLE}=1 permits: use a firewall")
    if not restricts_ports():
        return note(
            name,
            "the sandbox reaches no other machine by itself, but every TCP service of this one, including a "
            "local proxy or DNS resolver: use Linux 6.7 or later, with Landlock",
        )
    return ok(name, "the sandbox reaches other machines only through its supervisor, and has no DNS")


def is_disk_full(folders: Iterable[Path]) -> bool:
    """Return whether one of the folders that exist has too little free space for any work."""
    return any(shutil.disk_usage(each).free < _FULL_DISK_BYTES for each in folders if each.exists())


def check_disk_space(folder: Path, extra_bytes: int = 0) -> Check:
    """Return a ``doctor`` result: failed unless ``MIN_FREE_BYTES + extra_bytes`` are free at ``folder``."""
    free_bytes, needed_bytes = shutil.disk_usage(folder).free, MIN_FREE_BYTES + extra_bytes
    found = f"{free_bytes >> 20} MiB free at {folder}"
    if free_bytes < needed_bytes:
        return failed("disk", f"{found}, {needed_bytes >> 20} MiB needed: free up disk space")
    return ok("disk", found)


def check_certificate_validity(name: str, certificate: "Certificate", now: datetime, remedy: str) -> Check:
    """Return a ``doctor`` result: failed if a certificate is not valid now, a warning if it expires soon.

    Args:
        name: The name of the check.
        certificate: The certificate to check.
        now: The current time, in UTC.
        remedy: How to renew the certificate; shown if it has expired or soon will.
    """
    not_before, not_after = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if now < not_before:
        return failed(
            name,
            f"not valid before {not_before:%Y-%m-%d %H:%M} UTC, but it is now {now:%Y-%m-%d %H:%M} UTC: "
            "correct the clock of this machine or of the issuer",
        )
    if now >= not_after:
        return failed(name, f"expired on {not_after:%Y-%m-%d}: {remedy}")
    days = (not_after - now).days
    found = f"valid until {not_after:%Y-%m-%d}, {days} days"
    return note(name, f"{found}: {remedy}") if days < RENEWAL_WINDOW_DAYS else ok(name, found)
