"""Schema for the result of the hub's own audit log integrity check."""

from typing import Literal

from contracts.api.base import ResponseModel


class AuditStateResponse(ResponseModel):
    """State of the audit log, which the hub re-verifies once a day.

    `anchored_rows` rows have their Merkle root on chain. The check has verified `checked_rows` rows;
    `is_check_complete` is true if it reached the newest row. `lost_rows` counts rows recorded as lost by a
    restore from backup. If the check found a `fault`, it stopped at `fault_row`.
    """

    rows: int
    anchored_rows: int
    checked_rows: int
    is_check_complete: bool
    lost_rows: int
    checked_unix_s: int | None
    fault: Literal["missing", "changed"] | None
    fault_row: int | None
