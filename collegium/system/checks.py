"""What the ``doctor`` of a node or a hospital finds, and the checks that both make."""

import shutil
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import Literal

from pydantic import BaseModel, ConfigDict

from collegium.system.sandbox import SandboxError, describe_sandbox_support, require_sandbox_support
from contracts.sanitize import sanitize_line

RENEWAL_WINDOW_DAYS = 30
"""A certificate that ends sooner should be renewed."""
MIN_FREE_BYTES = 2 << 30

CheckState = Literal["ok", "note", "failed"]
"""A note: it works, but not for long; or it is a later step's turn."""


class Check(BaseModel):
    """One finding: ``detail`` says what was found, and what to do when it is not ok."""

    model_config = ConfigDict(frozen=True)

    name: str
    state: CheckState
    detail: str


def ok(name: str, detail: str) -> Check:
    """It works."""
    return Check(name=name, state="ok", detail=detail)


def note(name: str, detail: str) -> Check:
    """Somebody has to do something, but nothing is wrong."""
    return Check(name=name, state="note", detail=detail)


def failed(name: str, detail: str) -> Check:
    """It does not work."""
    return Check(name=name, state="failed", detail=detail)


def all_pass(checks: Iterable[Check]) -> bool:
    """Whether none has failed."""
    return all(check.state != "failed" for check in checks)


def format_checks(checks: Iterable[Check]) -> str:
    """A line for each; some quote what another party said."""
    marks = {"ok": "ok    ", "note": "note  ", "failed": "FAILED"}
    return "\n".join(sanitize_line(f"{marks[check.state]} {check.name}: {check.detail}") for check in checks)


def check_sandbox() -> Check:
    """Whether what works for others can be kept to its own files."""
    try:
        return (ok if require_sandbox_support() else note)("confinement", describe_sandbox_support()[1])
    except SandboxError as error:
        return failed("confinement", str(error))


def check_disk_space(folder: Path, extra_bytes: int = 0) -> Check:
    """Whether the disk of ``folder`` has room, and for ``extra_bytes`` beyond the usual."""
    free_bytes, needed_bytes = shutil.disk_usage(folder).free, MIN_FREE_BYTES + extra_bytes
    found = f"{free_bytes >> 20} MiB are free at {folder}"
    if free_bytes < needed_bytes:
        return failed("disk", f"{found}, {needed_bytes >> 20} MiB are needed: make room")
    return ok("disk", found)


def check_certificate_validity(
    name: str, not_before: datetime, not_after: datetime, now: datetime, renewal_hint: str
) -> Check:
    """Whether a certificate is valid now, and for how long; ``renewal_hint`` says who renews it, and how."""
    if now < not_before:
        return failed(
            name,
            f"it begins at {not_before:%Y-%m-%d %H:%M} UTC, and here it is {now:%Y-%m-%d %H:%M} UTC: "
            "set the clock of this machine, or of the one that made it",
        )
    if now >= not_after:
        return failed(name, f"it ended on {not_after:%Y-%m-%d}: {renewal_hint}")
    days = (not_after - now).days
    found = f"valid until {not_after:%Y-%m-%d}, {days} days"
    return note(name, f"{found}: {renewal_hint}") if days < RENEWAL_WINDOW_DAYS else ok(name, found)
