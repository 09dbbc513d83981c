"""Who may look at the dashboard: sessions and single-use sign-in links, kept hashed.

A session has the rights of whoever opened it; one that a token opened ends with that token. Sessions lie in a
table of their own, so that neither a cookie nor a link ever works as an API token.
"""

import secrets
from dataclasses import dataclass, replace
from hashlib import sha256

from sqlalchemy import delete, select

from contracts.api.identity import SessionAnswer, TicketAnswer
from orchestrator.access.attempts import identify
from orchestrator.access.principal import Principal
from orchestrator.common.clock import Clock
from orchestrator.common.errors import NotFound, Unauthenticated
from orchestrator.common.pages import Key, Page
from orchestrator.database import Records, Unit
from orchestrator.identity.tables import SessionKind, SessionRecord, TokenRecord, remove_expired
from orchestrator.identity.tokens import is_live

SESSION_S = 12 * 3600
TICKET_S = 15 * 60


@dataclass(frozen=True)
class SessionService:
    """Opens, checks and closes browser sessions."""

    records: Records
    clock: Clock

    def open(self, holder: Principal) -> str:
        """A session for whoever proved who they are; its secret goes into the cookie and nowhere else."""
        secret = secrets.token_urlsafe(32)
        self._add("session", secret, holder)
        return secret

    def issue_ticket(self, holder: Principal) -> str:
        """A ticket that opens one session, once, within a quarter of an hour."""
        issued_unix_s = self.clock.now_unix_s()
        ticket = f"{issued_unix_s}.{secrets.token_urlsafe(32)}"
        # Kept until the end of the session that it may open: that end is bound to the token's own.
        self._add("ticket", ticket, holder)
        return ticket

    def link(self, holder: Principal) -> TicketAnswer:
        """Such a ticket, in the address that redeems it."""
        return TicketAnswer(url=f"/login?ticket={self.issue_ticket(holder)}", lasts_s=TICKET_S)

    def redeem_ticket(self, ticket: str) -> str:
        """A session in exchange for a ticket, which is used up.

        Raises:
            Unauthenticated: the ticket is not known, was used, or is too old.
        """
        with self.records.read() as unit:
            record = find_session(unit, "ticket", ticket)
        if record is not None:
            # Only who shows a ticket that was given out keeps others from writing.
            with self.records.write() as unit:
                record = find_session(unit, "ticket", ticket)
                if record is not None:
                    unit.delete(record)
                    identify(record.name, record.role)
        # A known ticket begins with the time at which we wrote it: its hash covers that.
        if record is None or self.clock.now_unix_s() >= int(ticket.partition(".")[0]) + TICKET_S:
            raise Unauthenticated("this sign-in link was used already, or is older than 15 minutes")
        return self.open(_holder(record))

    def holder_of(self, secret: str | None) -> Principal | None:
        """The session behind a cookie, or None when there is no valid one."""
        if not secret:
            return None
        query = select(SessionRecord, TokenRecord).where(
            SessionRecord.secret_hash == _hash("session", secret)
        )
        with self.records.read() as unit:
            found = unit.execute(query.outerjoin(TokenRecord, TokenRecord.id == SessionRecord.token)).first()
            if found is None:
                return None
            (session, token), now_unix_s = found, self.clock.now_unix_s()
            has_token = session.token is None or (token is not None and is_live(unit, token, now_unix_s))
        return _holder(session) if has_token and now_unix_s < session.expires_unix_s else None

    def list(self, after: Key | None, limit: int) -> Page[SessionAnswer]:
        """The open sessions, by number."""
        is_open = SessionRecord.expires_unix_s > self.clock.now_unix_s()
        query = select(SessionRecord).filter_by(kind="session").where(is_open)
        with self.records.read() as unit:
            page = unit.page(query, SessionRecord.id, after, limit)
        return page.shown_as(lambda record: SessionAnswer.of(record, session=record.id))

    def end(self, session: int) -> None:
        """Sign a browser out from now on. Raises NotFound."""
        with self.records.write() as unit:
            record = unit.get(SessionRecord, session)
            if record is None or record.kind != "session":
                raise NotFound(f"there is no session {session}")
            unit.delete(record)

    def close(self, secret: str) -> None:
        """End a session."""
        with self.records.write() as unit:
            unit.execute(delete(SessionRecord).filter_by(secret_hash=_hash("session", secret)))

    def _add(self, kind: SessionKind, secret: str, holder: Principal) -> None:
        with self.records.write() as unit:
            keep_session(unit, kind, secret, holder, self.clock.now_unix_s())


def keep_session(unit: Unit, kind: SessionKind, secret: str, holder: Principal, now_unix_s: int) -> None:
    """Keep a secret's hash for the time of a session, or until the holder's own credential ends."""
    record = SessionRecord(
        kind=kind,
        secret_hash=_hash(kind, secret),
        name=holder.name,
        role=holder.role,
        node=holder.node,
        operations=None if holder.operations is None else sorted(holder.operations),
        token=holder.token,
        opened_unix_s=now_unix_s,
        person=holder.person,
        expires_unix_s=min(now_unix_s + SESSION_S, holder.expires_unix_s),
    )
    remove_expired(unit, SessionRecord, now_unix_s)
    unit.add(record)


def find_session(unit: Unit, kind: SessionKind, secret: str) -> SessionRecord | None:
    """What is kept of a secret, ended or not."""
    return unit.scalar(select(SessionRecord).filter_by(kind=kind, secret_hash=_hash(kind, secret)))


def _holder(record: SessionRecord) -> Principal:
    return replace(record.holder(record.token), person=record.person, signed_in_unix_s=record.opened_unix_s)


def _hash(kind: SessionKind, secret: str) -> str:
    return sha256(f"{kind}:{secret}".encode()).hexdigest()
