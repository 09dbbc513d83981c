"""Dashboard users, who sign in with a passkey or through the identity provider."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Literal

from pydantic import Field
from sqlalchemy import delete, select

from collegium.common.access.single_sign_on import OidcIdentity
from collegium.common.web.audit_context import set_audit_caller, set_audit_subject
from collegium.common.web.errors import ConflictError, NotAllowedError, NotFoundError, UnprocessableError
from collegium.common.web.keyset import Key, Page
from contracts.api.identity import TicketResponse, UserResponse
from contracts.names import DisplayName, look_alike
from contracts.protocol.messages import Address
from orchestrator.chain.projection.lookups import require_node
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.identity import revocation
from orchestrator.identity.sessions import SESSION_S, add_link
from orchestrator.identity.single_sign_on import RoleGrant
from orchestrator.identity.tables import PasskeyRecord, SessionRecord, UserRecord
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal
from orchestrator.web.bodies import Body

MAX_USERS = 1_000
"""Limit on passkey users. Single sign-on users are not limited."""
UserName = Annotated[DisplayName, Field(max_length=80)]


class UserCreateRequest(Body):
    """A new passkey user. `node` is required for operators, and not allowed for other roles."""

    name: UserName
    role: Literal["admin", "operator", "auditor"]
    node: Address | None = None


@dataclass(frozen=True)
class UserService:
    """Manages users, their passkeys and their sign-in links."""

    database: Database
    clock: WallClock

    def add(self, caller: Principal, request: UserCreateRequest) -> UserResponse:
        """Create a user, who then needs a sign-in link to register a passkey.

        Raises:
            NotAllowedError: The caller's session is older than 30 minutes, or its token has a limited scope.
            UnprocessableError: `node` does not fit the role.
            NotFoundError: The node does not exist.
            ConflictError: The name is taken, or there are too many users.
        """
        set_audit_subject(request.name, node=request.node)
        self._require_trust(caller)
        if (request.role == "operator") != (request.node is not None):
            raise UnprocessableError("node is required for operators, and not allowed for other roles")
        with self.database.write() as unit:
            if request.node is not None:
                require_node(unit, request.node)
            names = unit.scalars(select(UserRecord.subject).filter_by(sign_in_method="passkey")).all()
            if any(look_alike(each, request.name) for each in names):
                raise ConflictError(f"somebody is named {request.name!r} already", code="name_taken")
            if unit.count(UserRecord, UserRecord.sign_in_method == "passkey") >= MAX_USERS:
                raise ConflictError(f"the hub keeps {MAX_USERS} users; remove some, or use single sign-on")
            unit.add(record := UserRecord("passkey", request.name, request.name, request.role, request.node))
            unit.flush()
            unit.refresh(record)
            return _response(record)

    def list(self, after: Key | None, limit: int) -> Page[UserResponse]:
        """Return one page of users, oldest first."""
        with self.database.read() as unit:
            return unit.page(select(UserRecord), UserRecord.id, after, limit).map(_response)

    def get(self, user: int) -> UserResponse:
        """Return one user, or raise `NotFoundError`."""
        with self.database.read() as unit:
            return _response(_load_user(unit, user))

    def remove(self, caller: Principal, user: int) -> None:
        """Remove a user, and revoke every credential that they hold or created. Raises NotFoundError."""
        with self.database.write() as unit:
            keep = [] if caller.user == user else revocation.load_own_sign_in(unit, caller)
            record = _load_user(unit, user)
            set_audit_subject(record.name, node=record.node)
            revocation.LINEAGE.revoke(unit, record, keep=keep)

    def remove_passkey(self, caller: Principal, user: int, passkey: int) -> None:
        """Revoke a passkey, everything derived from it, and the user's sessions other than the caller's.

        Args:
            caller: The user themselves, or an admin.
            user: Id of the passkey's owner.
            passkey: Id of the passkey.

        Raises:
            NotFoundError: There is no such passkey, or the caller may not remove it.
        """
        with self.database.write() as unit:
            record = unit.get(PasskeyRecord, passkey)
            is_meant = record is not None and record.user == user
            if record is None or not is_meant or (caller.role != "admin" and caller.user != user):
                raise NotFoundError(f"there is no passkey {passkey}")
            set_audit_subject(_load_user(unit, user).name)
            keep = revocation.load_own_sign_in(unit, caller)
            own = unit.get(SessionRecord, caller.session) if caller.user == user else None
            if own is not None:
                # Replacing a passkey: sign in with the old one, add the new one, remove the old one.
                passkeys = _load_user(unit, user).passkeys
                keep += [
                    own,
                    *(each for each in passkeys if revocation.LINEAGE.format_label(own) in each.issuers),
                ]
                own.passkey = None if own.passkey == passkey else own.passkey
            revocation.LINEAGE.revoke(unit, record, keep=keep)
            sessions = delete(SessionRecord).filter_by(user=user)
            unit.execute(sessions if own is None else sessions.where(SessionRecord.id != own.id))

    def create_link(self, caller: Principal, user: int) -> TicketResponse:
        """Create a link that signs a user in once, to register a passkey.

        The caller sees the link and could use it, so the session and the passkey are derived from the caller.

        Raises:
            NotAllowedError: The caller signed in over 30 minutes ago, its token has a limited scope, or the
                user's network is dismissed.
            NotFoundError: There is no such user.
            ConflictError: The user signs in at the identity provider.
        """
        self._require_trust(caller)
        with self.database.write() as unit:
            record = _load_user(unit, user)
            if record.sign_in_method != "passkey":
                raise ConflictError(f"{record.name} signs in at the identity provider, which says who may")
            issuers = revocation.collect_issuers(unit, caller, self.clock.now_unix_s())
            return self._link(unit, record, caller.token, issuers)

    def create_local_link(self, name: str, *, is_new_admin: bool) -> TicketResponse:
        """Create a sign-in link for a user by name, for a command on the hub's own machine.

        Args:
            name: The user's name.
            is_new_admin: Create the user as an admin if they do not exist.

        Raises:
            NotFoundError: The user does not exist.
            ConflictError: `is_new_admin` is set, but the user has another role.
        """
        with self.database.write() as unit:
            record = _find_user(unit, "passkey", name)
            if record is None and is_new_admin:
                unit.add(record := UserRecord("passkey", name, name, "admin", None))
            if record is None:
                raise NotFoundError(f"nobody is named {name!r}; --new-admin makes an admin")
            if is_new_admin and record.role != "admin":
                raise ConflictError(f"{name!r} is an {record.role} already")
            unit.flush()
            return self._link(unit, record, None, ())

    def record_sso_sign_in(self, user: OidcIdentity, grant: RoleGrant) -> Principal:
        """Create or update a user after single sign-on, and return the principal for their session.

        If their role has changed, the credentials from their earlier role are revoked.
        """
        name = "".join(filter(str.isprintable, user.name))[:80]
        with self.database.write() as unit:
            record = _find_user(unit, "provider", user.subject)
            if record is not None and (record.role, record.node) != (grant.role, grant.node):
                revocation.LINEAGE.revoke_derived(unit, record)
            record = record or UserRecord("provider", user.subject, name, grant.role, grant.node)
            record.name, record.role, record.node = name, grant.role, grant.node
            record.seen_unix_s = self.clock.now_unix_s()
            unit.add(record)
        return record.holder("SSO", self.clock.now_unix_s() + SESSION_S)

    def revoke_provider_access(self, user: OidcIdentity) -> None:
        """Delete a single sign-on user and all credentials derived from them. Do nothing for an unknown user.

        Called when the identity provider no longer gives the user any role.
        """
        with self.database.write() as unit:
            record = _find_user(unit, "provider", user.subject)
            if record is not None:
                set_audit_caller(record.name, record.role)
                revocation.LINEAGE.revoke(unit, record)

    def _require_trust(self, caller: Principal) -> None:
        permissions.require_recent_sign_in(caller, self.clock.now_unix_s())
        if caller.operations is not None:
            raise NotAllowedError(
                "a token with a limited scope cannot create users or links, which get a full role"
            )

    def _link(
        self, unit: UnitOfWork, record: UserRecord, token: int | None, issuers: Sequence[str]
    ) -> TicketResponse:
        """Create a link that, like its session, is revoked with the token that requested it."""
        set_audit_subject(record.name, node=record.node)
        now_unix_s = self.clock.now_unix_s()
        holder = replace(record.holder("link", now_unix_s + SESSION_S), token=token)
        return add_link(unit, holder, now_unix_s, sorted({*issuers, revocation.LINEAGE.format_label(record)}))


def _find_user(unit: UnitOfWork, method: Literal["passkey", "provider"], subject: str) -> UserRecord | None:
    return unit.scalar(select(UserRecord).filter_by(sign_in_method=method, subject=subject))


def _load_user(unit: UnitOfWork, user: int) -> UserRecord:
    if (record := unit.get(UserRecord, user)) is None:
        raise NotFoundError(f"there is no user {user}")
    return record


def _response(record: UserRecord) -> UserResponse:
    passkeys = [{"passkey": each.id, **vars(each)} for each in record.passkeys]
    return UserResponse.from_source(record, user=record.id, passkeys=passkeys)
