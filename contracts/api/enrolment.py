"""Networks on their way into the consortium."""

from typing import Literal

from contracts.api.base import Name, ResponseModel
from contracts.digests import Digest
from contracts.protocol.messages import Enrolment

EnrolmentStatus = Literal["pending", "approved", "refused", "ended"]


class InviteResponse(ResponseModel):
    """An invite. ``secret`` is shown here and never again; it goes to the network by a private way."""

    id: int
    network: Name
    group: int
    expires_unix_s: int
    secret: str


class EnrolmentResponse(ResponseModel):
    """An enrolment: the statement as it was signed, and what became of it."""

    id: int
    group: int
    statement: Enrolment
    signature: str
    status: EnrolmentStatus
    received_unix_s: int
    changed_unix_s: int
    reason: str | None


class EnrolmentDecisionResponse(ResponseModel):
    """The enrolment, and the order that the council is to sign; null if the chain has it so already."""

    enrolment: EnrolmentResponse
    action: Digest | None
