"""Enrolment of networks: an admin invites, the network submits its keys, and the council admits it."""

import re
import secrets
from dataclasses import dataclass
from functools import partial

from sqlalchemy import Select, select

from collegium.common.web.audit_context import set_audit_caller, set_audit_subject
from collegium.common.web.errors import ConflictError, NotFoundError, UnprocessableError
from collegium.common.web.keyset import Key, Page
from contracts.api.enrolment import (
    EnrolmentDecisionResponse,
    EnrolmentResponse,
    EnrolmentStatus,
    InviteResponse,
    OpenInviteResponse,
)
from contracts.digests import sha256_digest
from contracts.names import look_alike
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Admit
from contracts.protocol.messages import Enrolment
from orchestrator.chain.rules import SignatureClaim
from orchestrator.chain.signatures import SignatureService
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.governance.council.checks import is_in_effect
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.enrolment.checks import check_invite, check_statement
from orchestrator.governance.enrolment.tables import EnrolmentRecord, InviteRecord
from orchestrator.identity.revocation import collect_issuers
from orchestrator.web.access.principal import Principal

_PREFIX = "collegium_invite_"
_SECRET_BYTES = 32
_INVITED = "invited network"
_response = EnrolmentResponse.model_validate


class WrongCheckNumberError(UnprocessableError):
    """The check number does not match. `groups` lists the differing groups, counted from 1."""

    code = "wrong_check_number"

    def __init__(self, groups: list[int]) -> None:
        super().__init__(f"the check number differs in the groups {groups}: a typo, or someone else's keys")
        self.groups = groups


@dataclass(frozen=True)
class EnrolmentService:
    """Creates invites, receives enrolment statements, and records the admin's decisions."""

    database: Database
    deployment: Deployment
    clock: WallClock
    signatures: SignatureService
    actions: GovernanceActionService

    def invite(
        self, caller: Principal, network: str, group: int, ttl_s: int, *, is_only: bool = False
    ) -> InviteResponse:
        """Create an invite. Its secret is returned only by this call.

        Args:
            caller: The admin who invites. Revoking that credential also revokes the unused invite.
            network: Name of the network.
            group: Group that the network's node will join.
            ttl_s: Seconds until the invite expires.
            is_only: Refuse a second open invite for the network, as a reloaded form would create.

        Raises:
            ConflictError: A node already has this name, or with `is_only` an open invite has.
        """
        set_audit_subject(network)
        secret = _PREFIX + secrets.token_urlsafe(_SECRET_BYTES)
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            self.actions.free_name(unit, network)
            others = unit.scalars(select_open_invites(now_unix_s)).all() if is_only else ()
            if any(look_alike(each.network, network) for each in others):
                raise ConflictError(f"{network} has an open invite; withdraw that first", code="invite_open")
            record = InviteRecord(invite_digest(secret), network, group, now_unix_s, now_unix_s + ttl_s)
            record.issuers = collect_issuers(unit, caller, now_unix_s)
            unit.add(record)
        return InviteResponse.from_source(record, secret=secret)

    def list_invites(self, after: Key | None, limit: int) -> Page[OpenInviteResponse]:
        """Return one page of open invites, oldest first."""
        with self.database.read() as unit:
            page = unit.page(select_open_invites(self.clock.now_unix_s()), InviteRecord.id, after, limit)
            return page.map(OpenInviteResponse.model_validate)

    def get_invite(self, invite: int) -> OpenInviteResponse:
        """Return an open invite, or raise `NotFoundError`."""
        with self.database.read() as unit:
            return OpenInviteResponse.model_validate(self._load_open_invite(unit, invite))

    def withdraw_invite(self, invite: int) -> None:
        """End an open invite, or raise `NotFoundError`."""
        with self.database.write() as unit:
            record = self._load_open_invite(unit, invite)
            set_audit_subject(record.network)
            # SQLite would give a deleted row's id to the next invite, which a repeated request would end.
            record.expires_unix_s = record.created_unix_s

    def _load_open_invite(self, unit: UnitOfWork, invite: int) -> InviteRecord:
        record = unit.scalar(select_open_invites(self.clock.now_unix_s()).filter_by(id=invite))
        if record is None:
            raise NotFoundError(f"there is no open invite {invite}; it may be used, withdrawn or expired")
        return record

    def enrol(self, secret: str, statement: Enrolment, signature: str) -> EnrolmentResponse:
        """Verify a network's signed statement, use up its invite, and store a pending enrolment. Idempotent.

        Args:
            secret: The invite's secret.
            statement: The network's name and keys.
            signature: EIP-712 signature by the node's account.

        Raises:
            UnauthenticatedError: The invite is unknown.
            NotAllowedError: The invite has expired.
            UnprocessableError: The statement does not match the invite, or its signature is invalid.
            ConflictError: The invite was used, or another enrolment has the same name, key or certificate.
        """
        return self.signatures.run_verified(partial(self._enrol, secret, statement, signature))

    def _enrol(
        self, secret: str, statement: Enrolment, signature: str, accepted: SignatureClaim | None
    ) -> EnrolmentResponse:
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            found = unit.scalar(select(InviteRecord).filter_by(digest=invite_digest(secret)))
            if found is not None:
                set_audit_caller(found.network, _INVITED, f"{_INVITED}:{found.network}")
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
        """Return one page of enrolments, oldest first."""
        with self.database.read() as unit:
            return unit.page(select(EnrolmentRecord), EnrolmentRecord.id, after, limit).map(_response)

    def get(self, enrolment: int) -> EnrolmentResponse:
        """Return one enrolment, or raise `NotFoundError`."""
        with self.database.read() as unit:
            return _response(_record(unit, enrolment))

    def approve(self, enrolment: int, check_number: str | None = None) -> EnrolmentDecisionResponse:
        """Approve an enrolment, name its node, and draft the admission unless it is already admitted.

        Repeating the call drafts a new action only if the first one has expired.

        Args:
            enrolment: Enrolment id.
            check_number: Fingerprint of the statement, as read out by the network's operator. None skips the
                comparison.

        Raises:
            NotFoundError: The enrolment does not exist.
            WrongCheckNumberError: The check number does not match.
            ConflictError: It was refused, the node was admitted with other keys, or its name is taken.
        """
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            record = _record(unit, enrolment)
            set_audit_subject(record.statement["network"], node=record.node)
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
        """End an approved enrolment, which frees its name and keys, and draft the dismissal of its node.

        Raises:
            NotFoundError: The enrolment does not exist.
            ConflictError: It was never approved, or its admission is still pending.
        """
        with self.database.write() as unit:
            record = _record(unit, enrolment)
            set_audit_subject(record.statement["network"], node=record.node)
            if record.status not in ("approved", "ended"):
                raise ConflictError(f"enrolment {record.id} is {record.status}, not approved")
            if record.status == "approved":
                record.status, record.changed_unix_s = "ended", self.clock.now_unix_s()
                self.actions.name_node(
                    unit, record.node, f"{record.statement['network'][:70]} ended {record.id}"
                )
            action = self.actions.dismiss(unit, record.node)
            return EnrolmentDecisionResponse(enrolment=_response(record), action=action)

    def refuse(self, enrolment: int, reason: str) -> EnrolmentResponse:
        """Refuse an enrolment. The network can apply again with the same keys and a new invite.

        Raises:
            NotFoundError: The enrolment does not exist.
            ConflictError: It has already been decided.
        """
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            record = _record(unit, enrolment)
            set_audit_subject(record.statement["network"], node=record.node)
            _decide(record, "refused", now_unix_s)
            record.reason = reason
            return _response(record)


def select_open_invites(now_unix_s: int) -> Select[InviteRecord]:
    """Return the query for invites that are neither used, withdrawn nor expired."""
    return select(InviteRecord).filter_by(enrolment=None).where(InviteRecord.expires_unix_s > now_unix_s)


def invite_digest(secret: str) -> str:
    """Return the SHA-256 of an invite's secret, which the hub stores and the network signs.

    The secret has 256 random bits, so it needs no slow password hash.
    """
    return sha256_digest(secret.encode(errors="replace"))


def _compare(heard: str, known: str) -> None:
    digits = re.sub(r"[\s-]", "", heard)
    groups = [digits[start : start + 5] for start in range(0, 25, 5)] + [digits[25:]]
    if wrong := [place + 1 for place, group in enumerate(known.split()) if groups[place] != group]:
        raise WrongCheckNumberError(wrong)


def _record(unit: UnitOfWork, enrolment: int) -> EnrolmentRecord:
    record = unit.get(EnrolmentRecord, enrolment)
    if record is None:
        raise NotFoundError(f"there is no enrolment {enrolment}")
    return record


def _decide(record: EnrolmentRecord, status: EnrolmentStatus, now_unix_s: int) -> None:
    if record.status != "pending":
        raise ConflictError(f"enrolment {record.id} is {record.status} already", code="enrolment_decided")
    record.status, record.changed_unix_s = status, now_unix_s
