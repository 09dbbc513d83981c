"""The council, and its orders as the hub collects their signatures."""

from typing import Literal

from contracts.api.base import AddressText, ResponseModel
from contracts.digests import Digest
from contracts.protocol.governance_actions import GovernanceActionFile

GovernanceActionStatus = Literal["waiting", "sending", "executed", "refused", "expired"]
"""Waiting: for signatures. Refused: by the chain; the signatures are still good until the order expires."""


class CouncilResponse(ResponseModel):
    """``threshold`` of the members sign an order; the helper may request rounds."""

    members: tuple[AddressText, ...]
    threshold: int
    helper: AddressText | None


class GovernanceActionResponse(ResponseModel):
    """An order by its digest. ``signed`` are those whose signatures count now.

    ``task`` is the task that it is about, or that it created. ``intent`` is its call in the outbox, and
    ``error`` says why the chain refused that.
    """

    action: Digest
    kind: str
    file: GovernanceActionFile
    status: GovernanceActionStatus
    signed: tuple[AddressText, ...]
    threshold: int
    task: int | None
    intent: int | None
    error: str | None
    created_unix_s: int
