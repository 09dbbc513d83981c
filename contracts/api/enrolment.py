"""Networks on their way into the consortium."""

from typing import Literal

from contracts.api.base import AddressText, Answer, Name
from contracts.api.ledger import IntentAnswer
from contracts.digests import Digest

EnrolmentStatus = Literal["pending", "approved", "refused"]


class InviteAnswer(Answer):
    """An invite. ``secret`` is shown here and never again; it goes to the network by a private way."""

    id: int
    network: Name
    group: int
    expires_unix_s: int
    secret: str


class StatementAnswer(Answer):
    """What a network says of its keys: the fields of the signed message ``Enrolment``."""

    node: AddressText
    signer: AddressText
    network: Name
    flower_key: str
    certificate: Digest
    invite: Digest


class EnrolmentAnswer(Answer):
    """An enrolment: the statement as it was signed, and what became of it."""

    id: int
    group: int
    statement: StatementAnswer
    signature: str
    status: EnrolmentStatus
    received_unix_s: int
    changed_unix_s: int
    reason: str | None


class EnrolmentApproval(Answer):
    """The approved enrolment, and the admission on its way to the chain."""

    enrolment: EnrolmentAnswer
    intent: IntentAnswer
