"""Schemas for the council and its governance actions."""

from typing import Literal

from contracts.api.base import AddressText, ResponseModel
from contracts.digests import Digest
from contracts.protocol.governance_actions import GovernanceActionFile

GovernanceActionStatus = Literal["waiting", "sending", "executed", "refused", "expired"]
"""`waiting`: needs signatures. `refused`: rejected by the chain, but valid until it expires."""


class CouncilResponse(ResponseModel):
    """The council. A governance action needs `threshold` signatures; the `helper` drives the rounds.

    `pay_weights_percent` has the weights that it has set, by group. Every other group has 100.
    """

    members: tuple[AddressText, ...]
    threshold: int
    helper: AddressText | None
    pay_weights_percent: dict[int, int]


class GovernanceActionResponse(ResponseModel):
    """A governance action, identified by its EIP-712 digest.

    `signed` lists the members whose signatures currently count. `task` is the task that the action concerns
    or created. `intent` is its entry in the outbox, and `error` is the reason if the chain rejected it.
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
