"""What the ``doctor`` of a node or a hospital finds, and the checks that both make."""

import shutil
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import Literal

from pydantic import BaseModel, ConfigDict

from collegium.system.sandbox import ConfinementError, describe, require_possible
from contracts.sanitize import printable

RENEW_DAYS = 30
"""A certificate that ends sooner should be renewed."""
MIN_FREE_BYTES = 2 << 30

State = Literal["ok", "note", "failed"]
"""A note: it works, but not for long; or it is a later step's turn."""


class Check(BaseModel):
    """One finding: ``detail`` says what was found, and what to do when it is not ok."""

    model_config = ConfigDict(frozen=True)

    name: str
    state: State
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


def words_of(checks: Iterable[Check]) -> str:
    """A line for each; some quote what another party said."""
    marks = {"ok": "ok    ", "note": "note  ", "failed": "FAILED"}
    return "\n".join(printable(f"{marks[check.state]} {check.name}: {check.detail}") for check in checks)


def confinement_check() -> Check:
    """Whether what works for others can be kept to its own files."""
    try:
        return (ok if require_possible() else note)("confinement", describe()[1])
    except ConfinementError as error:
        return failed("confinement", str(error))


def disk_check(folder: Path, more_bytes: int = 0) -> Check:
    """Whether the disk of ``folder`` has room, and for ``more_bytes`` beyond the usual."""
    free_bytes, needed_bytes = shutil.disk_usage(folder).free, MIN_FREE_BYTES + more_bytes
    found = f"{free_bytes >> 20} MiB are free at {folder}"
    if free_bytes < needed_bytes:
        return failed("disk", f"{found}, {needed_bytes >> 20} MiB are needed: make room")
    return ok("disk", found)


def validity_check(name: str, begins: datetime, ends: datetime, now: datetime, renewal: str) -> Check:
    """Whether a certificate is valid now, and for how long; ``renewal`` says who renews it, and how."""
    if now < begins:
        return failed(
            name,
            f"it begins at {begins:%Y-%m-%d %H:%M} UTC, and here it is {now:%Y-%m-%d %H:%M} UTC: "
            "set the clock of this machine, or of the one that made it",
        )
    if now >= ends:
        return failed(name, f"it ended on {ends:%Y-%m-%d}: {renewal}")
    days = (ends - now).days
    found = f"valid until {ends:%Y-%m-%d}, {days} days"
    return note(name, f"{found}: {renewal}") if days < RENEW_DAYS else ok(name, found)
