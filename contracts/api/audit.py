"""Whether the audit log is whole, as far as the hub itself can tell."""

from typing import Literal

from contracts.api.base import ResponseModel


class AuditStateResponse(ResponseModel):
    """``anchored_rows`` have their root on chain. The hub reads all rows again once a day.

    It has got to ``checked_rows``, and ``is_check_complete`` when that was the newest then. ``lost_rows`` are those
    that a restore from a backup owns up to. At ``fault_row`` it found a ``fault``, and stopped.
    """

    rows: int
    anchored_rows: int
    checked_rows: int
    is_check_complete: bool
    lost_rows: int
    checked_unix_s: int | None
    fault: Literal["missing", "changed"] | None
    fault_row: int | None
