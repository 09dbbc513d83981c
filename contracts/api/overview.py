"""The schema of the hub's overview."""

from contracts.api.base import ResponseModel
from contracts.api.lifecycle import DetailedWait


class OverviewResponse(ResponseModel):
    """The waits for the caller's decision, by deadline, and the problems that it may see, by severity."""

    decisions: tuple[DetailedWait, ...]
    problems: tuple[DetailedWait, ...]
