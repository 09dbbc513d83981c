"""Enrolment of networks: an admin invites, the network names its keys, the council admits it by an order."""

import hashlib
import re
import secrets
from dataclasses import dataclass

from sqlalchemy import select

from contracts.api.enrolment import (
    EnrolmentDecisionResponse,
    EnrolmentResponse,
    EnrolmentStatus,
    InviteResponse,
)
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Admit
from contracts.protocol.messages import Enrolment
from orchestrator.chain.rules import SignatureClaim
from orchestrator.chain.signatures import SignatureService
from orchestrator.common.clock import Clock
from orchestrator.common.errors import Conflict, NotFound, UnprocessableError
from orchestrator.common.pages import Key, Page
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.governance.council.checks import is_in_effect
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.enrolment.checks import check_invite, check_statement
from orchestrator.governance.enrolment.tables import EnrolmentRecord, InviteRecord
from orchestrator.identity.revocation import collect_issuers
from orchestrator.web.access.attempts import identify
from orchestrator.web.access.principal import Principal

_PREFIX = "collegium_invite_"
_SECRET_BYTES = 32
_INVITED = "invited network"
_response = EnrolmentResponse.model_validate


class WrongCheckNumberError(UnprocessableError):
    """What was read out is not the check number; ``groups`` are those that differ, from 1."""

    code = "wrong_check_number"

    def __init__(self, groups: list[int]) -> None:
        super().__init__(f"the check number differs in the groups {groups}: misheard, or other people's keys")
        self.groups = groups


@dataclass(frozen=True)
class EnrolmentService:
    """Invites, statements and decisions."""

    database: Database
    deployment: Deployment
    clock: Clock
    signatures: SignatureService
    actions: GovernanceActionService

    def invite(self, caller: Principal, network: str, group: int, ttl_s: int) -> InviteResponse:
        """A new invite and its secret, which nobody sees again.

        Raises:
            Conflict: a node has the network's name.
        """
        secret = _PREFIX + secrets.token_urlsafe(_SECRET_BYTES)
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            self.actions.free_name(unit, network)
            record = InviteRecord(invite_digest(secret), network, group, now_unix_s, now_unix_s + ttl_s)
            record.issuers = collect_issuers(unit, caller, now_unix_s)
            unit.add(record)
        return InviteResponse.from_source(record, secret=secret)

    def enrol(self, secret: str, statement: Enrolment, signature: str) -> EnrolmentResponse:
        """Keep a network's statement until an admin decides; the same again changes nothing.

        Raises:
            Unauthenticated, NotAllowed, Conflict: as ``check_invite``.
            UnprocessableError, BadSignature, Conflict: as ``check_statement``.
            TooManyRequests, Unavailable: as ``SignatureService.settle``.
        """
        return self.signatures.run_verified(
            lambda accepted: self._enrol(secret, statement, signature, accepted)
        )

    def _enrol(
        self, secret: str, statement: Enrolment, signature: str, accepted: SignatureClaim | None
    ) -> EnrolmentResponse:
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            found = unit.scalar(select(InviteRecord).filter_by(digest=invite_digest(secret)))
            if found is not None:
                identify(found.network, _INVITED, f"{_INVITED}:{found.network}")
                known = None if found.enrolment is None else _response(_record(unit, found.enrolment))
                if known is not None and (known.statement, known.signature) == (statement, signature):
                    return known
            invite = check_invite(found, now_unix_s)
            domain = self.deployment.registry_domain
            others = unit.scalars(select(EnrolmentRecord).order_by(EnrolmentRecord.id))
            check_statement(invite, statement, signature, domain, list(map(_response, others)), accepted)
            signed = statement.model_dump(mode="json")
            record = EnrolmentRecord(statement.node, invite.group, signed, signature, now_unix_s, now_unix_s)
            unit.add(record)
            unit.flush()
            invite.enrolment = record.id
            invite.issuers = []  # A used invite is no longer a credential, so no revocation deletes it.
            announcement = Announcement(
                "enrolment.received", node=statement.node, facts={"network": statement.network}
            )
            unit[StreamRepository].append(announcement, now_unix_s)
            return _response(record)

    def list(self, after: Key | None, limit: int) -> Page[EnrolmentResponse]:
        """Enrolments, oldest first."""
        with self.database.read() as unit:
            return unit.page(select(EnrolmentRecord), EnrolmentRecord.id, after, limit).shown_as(_response)

    def get(self, enrolment: int) -> EnrolmentResponse:
        """One enrolment. Raises NotFound."""
        with self.database.read() as unit:
            return _response(_record(unit, enrolment))

    def approve(self, enrolment: int, check_number: str | None = None) -> EnrolmentDecisionResponse:
        """Name the node, and draft its admission unless it is admitted already.

        Again, it changes nothing, unless the order has expired.

        Raises:
            NotFound: there is no such enrolment.
            WrongCheckNumberError: one is given, and is not the statement's.
            Conflict: it was refused.
            Conflict: the node was admitted otherwise, or another one has the name.
        """
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            record = _record(unit, enrolment)
            statement = _response(record).statement
            if check_number is not None:
                _compare(check_number, statement.check_number(self.deployment.registry_domain))
            if record.status != "approved":
                _decide(record, "approved", now_unix_s)
            self.actions.name_node(unit, statement.node, statement.network)
            call = Admit(node=statement.node, signer=statement.signer, group=record.group)
            action = None if is_in_effect(unit, call) else self.actions.draft(unit, call).action
            return EnrolmentDecisionResponse(enrolment=_response(record), action=action)

    def end(self, enrolment: int) -> EnrolmentDecisionResponse:
        """Free the network's name and keys, and draft the node's dismissal. Raises NotFound, Conflict."""
        with self.database.write() as unit:
            record = _record(unit, enrolment)
            if record.status not in ("approved", "ended"):
                raise Conflict(f"enrolment {record.id} is {record.status}, not approved")
            if record.status == "approved":
                record.status, record.changed_unix_s = "ended", self.clock.now_unix_s()
                self.actions.name_node(
                    unit, record.node, f"{record.statement['network'][:70]} ended {record.id}"
                )
            action = self.actions.dismiss(unit, record.node)
            return EnrolmentDecisionResponse(enrolment=_response(record), action=action)

    def refuse(self, enrolment: int, reason: str) -> EnrolmentResponse:
        """Say no; the statement is kept, and its keys may come again with another invite.

        Raises:
            NotFound: there is no such enrolment.
            Conflict: it was approved or refused before.
        """
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            record = _record(unit, enrolment)
            _decide(record, "refused", now_unix_s)
            record.reason = reason
            return _response(record)


def invite_digest(secret: str) -> str:
    """What is kept of an invite, and what the network signs; 256 random bits need no slow hash."""
    return "0x" + hashlib.sha256(secret.encode(errors="replace")).hexdigest()


def _compare(heard: str, known: str) -> None:
    digits = re.sub(r"[\s-]", "", heard)
    groups = [digits[start : start + 5] for start in range(0, 25, 5)] + [digits[25:]]
    if wrong := [place + 1 for place, group in enumerate(known.split()) if groups[place] != group]:
        raise WrongCheckNumberError(wrong)


def _record(unit: UnitOfWork, enrolment: int) -> EnrolmentRecord:
    record = unit.get(EnrolmentRecord, enrolment)
    if record is None:
        raise NotFound(f"there is no enrolment {enrolment}")
    return record


def _decide(record: EnrolmentRecord, status: EnrolmentStatus, now_unix_s: int) -> None:
    if record.status != "pending":
        raise Conflict(f"enrolment {record.id} is {record.status} already", code="enrolment_decided")
    record.status, record.changed_unix_s = status, now_unix_s
