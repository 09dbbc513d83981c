"""Schemas for inviting and enrolling networks."""

from typing import Literal

from contracts.api.base import ResponseModel
from contracts.digests import Digest
from contracts.names import DisplayName
from contracts.protocol.messages import Enrolment

EnrolmentStatus = Literal["pending", "approved", "refused", "ended"]


class OpenInviteResponse(ResponseModel):
    """An invite with which a network can still enrol."""

    id: int
    network: DisplayName
    group: int
    expires_unix_s: int


class InviteResponse(OpenInviteResponse):
    """A new invite. `secret` is shown only once; send it to the network over a private channel."""

    secret: str


class EnrolmentResponse(ResponseModel):
    """A network's signed enrolment statement and its status."""

    id: int
    group: int
    statement: Enrolment
    signature: str
    status: EnrolmentStatus
    received_unix_s: int
    changed_unix_s: int
    reason: str | None


class EnrolmentDecisionResponse(ResponseModel):
    """An enrolment and the governance action to sign. `action` is null if the chain needs no change."""

    enrolment: EnrolmentResponse
    action: Digest | None
