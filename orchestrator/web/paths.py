"""Types for common path and query parameters."""

from typing import Annotated

from fastapi import Path, Query

from contracts.protocol.messages import Address

TaskInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the task's number on chain")]
RoundInPath = Annotated[int, Path(ge=1, lt=1 << 32, description="the round's number, from 1")]
NodeInPath = Annotated[Address, Path(description="the account that the node was admitted with")]
TaskInQuery = Annotated[int | None, Query(ge=1, lt=1 << 63, description="filter by task")]
NodeInQuery = Annotated[Address | None, Query(description="filter by node")]
