"""Dashboard sessions and single-use sign-in links, stored as hashes.

A session has the permissions of whoever opened it, and ends with the API token that opened it, if any.
Sessions have their own table, so a cookie or link never works as an API token.
"""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, replace

from sqlalchemy import delete, select

from collegium.common.web.audit_context import set_audit_caller, set_audit_subject
from collegium.common.web.errors import NotFoundError, UnauthenticatedError
from collegium.common.web.keyset import Key, Page
from collegium.common.web.tokens import hash_secret
from contracts.api.identity import SessionResponse, TicketResponse
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.identity import revocation
from orchestrator.identity.tables import SessionKind, SessionRecord, TokenRecord, UserRecord
from orchestrator.web.access.principal import Principal

SESSION_S = 12 * 3600
TICKET_S = 15 * 60


@dataclass(frozen=True)
class SessionService:
    """Opens, checks and closes browser sessions."""

    database: Database
    clock: WallClock

    def open(self, holder: Principal) -> str:
        """Open a session and return its secret, which goes into the cookie and nowhere else.

        Raises:
            UnauthenticatedError: The credential that the holder presented has just been revoked.
            NotAllowedError: The holder's network is dismissed.
        """
        secret, now_unix_s = secrets.token_urlsafe(32), self.clock.now_unix_s()
        with self.database.write() as unit:
            revocation.require_not_dismissed(unit, holder.node)
            issuers = revocation.collect_issuers(unit, holder, now_unix_s)
            store_session(unit, "session", secret, holder, now_unix_s, issuers)
        return secret

    def create_link(self, caller: Principal) -> TicketResponse:
        """Create a single-use link that signs a browser in to the dashboard as the caller.

        Raises:
            UnauthenticatedError: The caller's credential has just been revoked.
        """
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            return add_link(unit, caller, now_unix_s, revocation.collect_issuers(unit, caller, now_unix_s))

    def inspect_ticket(self, ticket: str) -> Principal:
        """Return the principal that a sign-in link's one-time ticket stands for, without consuming it.

        Raises:
            UnauthenticatedError: The ticket is unknown, used, expired or revoked.
        """
        with self.database.read() as unit:
            return _holder(self._load_ticket(unit, ticket))

    def redeem_ticket(self, ticket: str) -> str:
        """Consume a sign-in link's one-time ticket, open a session, and return the session's secret.

        Raises:
            UnauthenticatedError: The ticket is unknown, used, expired or revoked.
        """
        # Read first, so that an invalid ticket never takes the write lock.
        self.inspect_ticket(ticket)
        secret = secrets.token_urlsafe(32)
        with self.database.write() as unit:
            record = self._load_ticket(unit, ticket)
            set_audit_caller(record.name, record.role)
            if record.user is not None:
                unit.get_one(UserRecord, record.user).seen_unix_s = self.clock.now_unix_s()
            unit.delete(record)
            store_session(unit, "session", secret, _holder(record), self.clock.now_unix_s(), record.issuers)
        return secret

    def _load_ticket(self, unit: UnitOfWork, ticket: str) -> SessionRecord:
        record, now_unix_s = find_session(unit, "ticket", ticket), self.clock.now_unix_s()
        if (
            record is None
            or now_unix_s >= record.opened_unix_s + TICKET_S
            or not revocation.filter_valid(unit, [_holder(record)], now_unix_s)
        ):
            raise UnauthenticatedError(
                "this sign-in link was used already, was revoked, or has expired; ask for a new one"
            )
        return record

    def authenticate(self, secret: str | None) -> Principal | None:
        """Return the principal for a session cookie, or None if the session is not valid."""
        if not secret:
            return None
        query = select(SessionRecord, TokenRecord).where(
            SessionRecord.secret_hash == _hash("session", secret)
        )
        with self.database.read() as unit:
            found = unit.execute(query.outerjoin(TokenRecord, TokenRecord.id == SessionRecord.token)).first()
            if found is None:
                return None
            (session, token), now_unix_s = found, self.clock.now_unix_s()
            node = revocation.load_nodes(unit, [_holder(session)]).get(session.node)
        has_token = session.token is None or (
            token is not None and revocation.is_live(token, node, now_unix_s)
        )
        return _holder(session) if has_token and revocation.is_live(session, node, now_unix_s) else None

    def list(self, after: Key | None, limit: int) -> Page[SessionResponse]:
        """Return one page of open sessions, by id."""
        is_open = SessionRecord.expires_unix_s > self.clock.now_unix_s()
        query = select(SessionRecord).filter_by(kind="session").where(is_open)
        with self.database.read() as unit:
            page = unit.page(query, SessionRecord.id, after, limit)
        return page.map(lambda record: SessionResponse.from_source(record, session=record.id))

    def end(self, session: int) -> None:
        """Revoke a session and every credential that was created in it. Raises NotFoundError."""
        with self.database.write() as unit:
            record = unit.get(SessionRecord, session)
            if record is None or record.kind != "session":
                raise NotFoundError(f"there is no session {session}")
            set_audit_subject(record.name)
            revocation.LINEAGE.revoke(unit, record)

    def close(self, secret: str) -> None:
        """Delete the session with this cookie value. Credentials that were created in it stay valid."""
        with self.database.write() as unit:
            unit.execute(delete(SessionRecord).filter_by(secret_hash=_hash("session", secret)))


def add_link(unit: UnitOfWork, holder: Principal, now_unix_s: int, issuers: Sequence[str]) -> TicketResponse:
    """Create a single-use dashboard sign-in link, valid for 15 minutes, whose secret is called a ticket.

    Args:
        unit: Write transaction.
        holder: The principal that the session will have.
        now_unix_s: Current time.
        issuers: The credentials that the ticket is derived from.

    Raises:
        NotAllowedError: The holder's network is dismissed.
    """
    revocation.require_not_dismissed(unit, holder.node)
    ticket = secrets.token_urlsafe(32)
    # The row's expiry is that of the future session; the ticket's own is checked on use.
    store_session(unit, "ticket", ticket, holder, now_unix_s, issuers)
    return TicketResponse(url=f"/login?ticket={ticket}", ttl_s=TICKET_S)


def store_session(
    unit: UnitOfWork,
    kind: SessionKind,
    secret: str,
    holder: Principal,
    now_unix_s: int,
    issuers: Sequence[str] = (),
) -> None:
    """Store a session, sign-in ticket or used challenge under its secret's hash, and delete expired ones.

    The row expires after 12 hours, or with the holder's own credential if that is sooner.

    Args:
        unit: Write transaction.
        kind: A session, a ticket, or a used challenge.
        secret: The cookie value, ticket or nonce.
        holder: The principal that the secret stands for.
        now_unix_s: Current time.
        issuers: The credentials that it is derived from.
    """
    record = SessionRecord(
        kind=kind,
        secret_hash=_hash(kind, secret),
        name=holder.name,
        role=holder.role,
        node=holder.node,
        operations=None if holder.operations is None else sorted(holder.operations),
        token=holder.token,
        opened_unix_s=now_unix_s,
        user=holder.user,
        passkey=holder.passkey,
        issuers=[*issuers],
        expires_unix_s=min(now_unix_s + SESSION_S, holder.expires_unix_s),
    )
    SessionRecord.remove_expired(unit, now_unix_s)
    unit.add(record)


def find_session(unit: UnitOfWork, kind: SessionKind, secret: str) -> SessionRecord | None:
    """Return the stored session, sign-in link or used challenge for a secret, even if expired, or None.

    Args:
        unit: Database transaction.
        kind: A session, a ticket, or a used challenge.
        secret: The cookie value, ticket or nonce.
    """
    return unit.scalar(select(SessionRecord).filter_by(kind=kind, secret_hash=_hash(kind, secret)))


def _holder(record: SessionRecord) -> Principal:
    return replace(
        record.holder(record.token),
        user=record.user,
        signed_in_unix_s=record.opened_unix_s,
        session=record.id,
        passkey=record.passkey,
    )


def _hash(kind: SessionKind, secret: str) -> str:
    return hash_secret(f"{kind}:{secret}")
