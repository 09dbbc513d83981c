"""The hub's API tokens.

A token has a role, an expiry and an optional scope. It never has more permissions than its creator. The first
tokens are created on the hub's own machine.
"""

import os
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Annotated

from pydantic import ConfigDict, Field, StrictBool
from sqlalchemy import delete, select

from collegium.common.system.files import atomic_writer
from collegium.common.web.audit_context import audit_as, build_local_context, set_audit_subject
from collegium.common.web.errors import ConflictError, NotAllowedError, NotFoundError, UnprocessableError
from collegium.common.web.keyset import Key, Page
from collegium.common.web.tokens import require_within_lifetime
from contracts.api.base import StrictInteger
from contracts.api.identity import Role, TokenResponse, TokenSecretResponse
from contracts.names import DisplayName
from contracts.protocol.messages import Address
from orchestrator.common.batcher import Batcher
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.identity import revocation
from orchestrator.identity.tables import SessionRecord, TokenRecord
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import GRANT, Principal
from orchestrator.web.bodies import Body

DEFAULT_LIFETIME_S = 90 * 86_400
MAX_LIFETIME_S = 366 * 86_400
MAX_TOKENS_PER_NODE = 100
"""Applies separately to tokens that operators create and to tokens from node sign-in."""
BY_KEY = "sign-in by key"
_MAX_BATCH_SIZE = 100
"""Maximum number of tokens looked up in one query."""


_MAX_OPERATIONS = 200

OperationId = Annotated[str, Field(max_length=80)]


class TokenCreateRequest(Body):
    """A new API token. `operations` limits its scope; by default it has all permissions of its role."""

    model_config = ConfigDict(
        json_schema_extra={
            "example": {
                "name": "nightly export",
                "role": "auditor",
                "operations": ["list_tasks", "list_rounds"],
                "ttl_s": 604_800,
            }
        },
    )

    name: DisplayName
    role: Role
    node: Address | None = Field(default=None, description="the node of an operator; nobody else has one")
    operations: Annotated[tuple[OperationId, ...], Field(min_length=1, max_length=_MAX_OPERATIONS)] | None = (
        None
    )
    read_only: StrictBool = Field(
        default=False, description="limits the scope to operations that change nothing"
    )
    ttl_s: Annotated[StrictInteger, Field(ge=60, le=MAX_LIFETIME_S)] = DEFAULT_LIFETIME_S


@dataclass(frozen=True)
class TokenService:
    """Issues, authenticates, rotates and revokes API tokens."""

    database: Database
    clock: WallClock

    @cached_property
    def _lookups(self) -> Batcher[str, Principal | None]:
        return Batcher(self._authenticate_all, _MAX_BATCH_SIZE)

    def issue(self, role: Role, name: str, expires_unix_s: int | None = None, node: str | None = None) -> str:
        """Create a token without a caller, for commands on the hub's own machine, and return its secret.

        Args:
            role: The token's role.
            name: Its name in lists and in the audit log.
            expires_unix_s: Its expiry; in 90 days if None.
            node: The node address, for operator tokens only.
        """
        ttl_s = DEFAULT_LIFETIME_S if expires_unix_s is None else expires_unix_s - self.clock.now_unix_s()
        request = TokenCreateRequest.model_construct(name=name, role=role, node=node, ttl_s=ttl_s)
        _validate_request(request)
        with self.database.write() as unit:
            return self.add(unit, request, issued_by="the hub").secret

    def create(self, caller: Principal, request: TokenCreateRequest) -> TokenSecretResponse:
        """Create an API token on behalf of `caller`, and return it with its secret.

        Revoking the caller's credential also revokes the token. In the dashboard, the caller must be an admin
        who signed in within the last 30 minutes.

        Raises:
            NotAllowedError: It would exceed the caller's permissions, outlive an operator's own token
                without being read-only, or belong to a dismissed network.
            UnprocessableError: The scope or node does not fit the role.
            UnauthenticatedError: The caller's own token has just been revoked or rotated.
            ConflictError: The node has too many tokens.
        """
        permissions.require_recent_sign_in(caller, self.clock.now_unix_s())
        _validate_request(request)
        readable = permissions.list_read_operations(request.role)
        if request.read_only and request.operations is None:
            request = request.model_copy(update={"operations": tuple(readable)})
        _require_within(caller, request.role, request.node, request.operations)
        if request.operations is None or not readable.issuperset(request.operations):
            _require_no_longer(caller, self.clock.now_unix_s() + request.ttl_s)
        set_audit_subject(request.name, node=request.node)
        with self.database.write() as unit:
            issuers = self._authorize_change(unit, caller)
            revocation.require_not_dismissed(unit, request.node)
            signer = revocation.find_signer(unit, caller)
            TokenRecord.remove_expired(unit, self.clock.now_unix_s())
            made = [] if caller.node is None else _of_node(unit, caller.node, by_key=False)
            if len(made) >= MAX_TOKENS_PER_NODE:
                raise ConflictError(f"your node has {len(made)} tokens already; revoke one first")
            return self.add(unit, request, issued_by=caller.name, signer=signer, issuers=issuers)

    def list(
        self, caller: Principal, after: Key | None, limit: int, *, only_manual: bool = False
    ) -> Page[TokenResponse]:
        """Return one page of tokens, oldest first.

        Args:
            caller: The authenticated caller; an operator sees only its own node's tokens.
            after: Pagination key to start after.
            limit: Page size.
            only_manual: Leave out sign-in tokens and round grants, which nodes obtain automatically.
        """
        query = select(TokenRecord)
        if only_manual:
            query = query.where(TokenRecord.issued_by != BY_KEY, TokenRecord.name != GRANT)
        if caller.role == "operator":
            query = query.filter_by(node=caller.node).where(TokenRecord.name != GRANT)
        with self.database.read() as unit:
            return unit.page(query, TokenRecord.id, after, limit).map(_response)

    def current(self, caller: Principal) -> TokenResponse:
        """Return the caller's own token, or raise `NotFoundError` if the caller did not use one."""
        with self.database.read() as unit:
            return _response(_owned(unit, caller, caller.token))

    def rotate(self, caller: Principal, token: int) -> TokenSecretResponse:
        """Replace a token's secret and restart its lifetime.

        Its sessions end, but other credentials derived from it stay valid. The caller learns the new secret,
        so revoking the caller now also revokes this token.

        In the dashboard, the caller must be an admin who signed in within the last 30 minutes.

        Raises:
            NotFoundError: There is no such token, or the caller may not manage it.
            NotAllowedError: It exceeds the caller's permissions or lifetime, or came from node sign-in.
            UnauthenticatedError: The caller's own token has just been revoked or rotated.
        """
        now_unix_s = self.clock.now_unix_s()
        permissions.require_recent_sign_in(caller, self.clock.now_unix_s())
        with self.database.write() as unit:
            issuers = self._authorize_change(unit, caller)
            record = _owned(unit, caller, token)
            set_audit_subject(record.name, node=record.node)
            if record.signer is not None:
                raise NotAllowedError("this token came from signing in with a key: sign in again")
            lifetime_s = record.expires_unix_s - record.created_unix_s
            if record.id != caller.token:
                _require_within(caller, record.role, record.node, record.operations)
                _require_no_longer(caller, now_unix_s + lifetime_s)
                record.signer = revocation.find_signer(unit, caller)
            record.issuers = sorted({*record.issuers, *issuers} - {revocation.LINEAGE.format_label(record)})
            secret = record.replace_secret()
            record.created_unix_s, record.expires_unix_s = now_unix_s, now_unix_s + lifetime_s
            unit.execute(delete(SessionRecord).filter_by(token=token))
        return TokenSecretResponse.from_source(_response(record), secret=secret)

    def revoke(self, caller: Principal, token: int) -> None:
        """Revoke a token and every credential derived from it.

        Raises:
            NotFoundError: The token does not exist, or the caller may not manage it.
            NotAllowedError: The caller is signed in to the dashboard and is not an admin.
            UnauthenticatedError: The caller's own credential is no longer valid.
        """
        with self.database.write() as unit:
            self._authorize_change(unit, caller)
            record = _owned(unit, caller, token)
            set_audit_subject(record.name, node=record.node)
            revocation.LINEAGE.revoke(unit, record, keep=revocation.load_own_sign_in(unit, caller))

    def authenticate(self, token: str) -> Principal | None:
        """Return the holder of a token, or None if it is unknown or no longer valid."""
        return self._lookups.submit(token)

    def _authenticate_all(self, secrets: Sequence[str]) -> Sequence[Principal | None]:
        now_unix_s = self.clock.now_unix_s()
        with self.database.read() as unit:
            found = TokenRecord.authenticate(unit, secrets, now_unix_s)
            nodes = revocation.load_nodes(unit, found.values())
        holders = {
            secret: replace(each.holder(each.id), token_hash=each.secret_hash)
            for secret, each in found.items()
            if revocation.is_live(each, nodes.get(each.node), now_unix_s)
        }
        return [holders.get(secret) for secret in secrets]

    def filter_valid(self, principals: Collection[Principal]) -> set[Principal]:
        """Return the principals whose token or session is still valid."""
        with self.database.read() as unit:
            return revocation.filter_valid(unit, principals, self.clock.now_unix_s())

    def _authorize_change(self, unit: UnitOfWork, caller: Principal) -> Sequence[str]:
        """Check the caller inside the transaction that changes tokens; return the issuers of the result."""
        if caller.signed_in_unix_s is not None and caller.role != "admin":
            raise NotAllowedError("in the dashboard only an admin changes tokens; use the REST API")
        return revocation.collect_issuers(unit, caller, self.clock.now_unix_s())

    def issue_to_signer(self, node: str, signer: str, ttl_s: int) -> TokenSecretResponse:
        """Create an operator token after node sign-in, evicting the node's oldest ones over the limit.

        Args:
            node: Node address.
            signer: The signing key that signed in. The token is revoked when that key is rotated.
            ttl_s: Lifetime of the token.

        Raises:
            NotAllowedError: The council has dismissed the node.
        """
        request = TokenCreateRequest(name=f"operator of {node}", role="operator", node=node, ttl_s=ttl_s)
        with self.database.write() as unit:
            revocation.require_not_dismissed(unit, node)
            issued = self.add(unit, request, issued_by=BY_KEY, signer=signer)
            # Evict instead of refusing, so that the key's holder can always sign in.
            for token in _of_node(unit, node, by_key=True)[:-MAX_TOKENS_PER_NODE]:
                unit.delete(token)
            return issued

    def renew_coordinator_token(self, file: Path) -> None:
        """Write a new coordinator token to `file` if the current one is invalid or past half its lifetime.

        The old token stays valid, because a running coordinator may be using it. The file is readable by its
        folder's group, which is the SuperLink's.
        """
        holder = self.authenticate(file.read_text(errors="replace").strip()) if file.exists() else None
        if holder is None or holder.expires_unix_s < self.clock.now_unix_s() + DEFAULT_LIFETIME_S // 2:
            with (
                audit_as(build_local_context("renew_coordinator")),
                atomic_writer(file, is_private=True) as new,
            ):
                os.fchmod(new.fileno(), 0o640)
                new.write(f"{self.issue('coordinator', 'coordinator')}\n".encode())

    def add(
        self,
        unit: UnitOfWork,
        request: TokenCreateRequest,
        issued_by: str,
        signer: str | None = None,
        issuers: Sequence[str] = (),
    ) -> TokenSecretResponse:
        """Store a new token without any permission check, and return it with its secret.

        Args:
            unit: Write transaction.
            request: The token's name, role, scope and lifetime.
            issued_by: Name of its creator.
            signer: The signing key that it is tied to, if any.
            issuers: The credentials that it is derived from.
        """
        now_unix_s = self.clock.now_unix_s()
        new, secret = TokenRecord.issue(
            unit,
            now_unix_s,
            name=request.name,
            role=request.role,
            node=request.node,
            operations=None if request.operations is None else sorted(set(request.operations)),
            created_unix_s=now_unix_s,
            expires_unix_s=now_unix_s + request.ttl_s,
            issued_by=issued_by,
            signer=signer,
            issuers=[*issuers],
        )
        return TokenSecretResponse.from_source(_response(new), secret=secret)


def _of_node(unit: UnitOfWork, node: str, *, by_key: bool) -> Sequence[TokenRecord]:
    """Return a node's sign-in tokens, or its other tokens, oldest first."""
    query = select(TokenRecord).filter_by(node=node).where(TokenRecord.name != GRANT).order_by(TokenRecord.id)
    found = unit.scalars(query.limit(3 * MAX_TOKENS_PER_NODE))
    return [token for token in found if (token.issued_by == BY_KEY) is by_key]


def _owned(unit: UnitOfWork, caller: Principal, token: int | None) -> TokenRecord:
    record = None if token is None else unit.get(TokenRecord, token)
    if record is not None:
        is_of_its_node = caller.role == "operator" and record.node == caller.node and record.name != GRANT
        if caller.role == "admin" or record.id == caller.token or is_of_its_node:
            return record
    # The same error as for an unknown id, so that other callers' tokens cannot be probed.
    raise NotFoundError(f"there is no token {token}")


def _response(record: TokenRecord) -> TokenResponse:
    return TokenResponse.from_source(record, token=record.id)


def _require_within(
    caller: Principal, role: Role, node: str | None, operations: Iterable[str] | None
) -> None:
    """Raise unless the new token's permissions are a subset of the caller's."""
    if caller.role != "admin" and (role != caller.role or node != caller.node):
        raise NotAllowedError("you can make tokens of your own role and node only")
    if caller.role == "admin" and caller.operations is None:
        # An unrestricted admin may also grant operator permissions that admins lack.
        return
    wanted = permissions.list_operations(role)
    if operations is not None:
        # A stored scope may name operations that a later release has removed.
        wanted = wanted.intersection(operations)
    owned = permissions.list_operations(caller.role) if caller.operations is None else caller.operations
    if more := wanted - owned:
        raise NotAllowedError(f"the token would have permissions that yours lacks: {', '.join(sorted(more))}")


def _require_no_longer(caller: Principal, expires_unix_s: int) -> None:
    """Raise if a caller other than an admin would get a token that outlives their own."""
    if caller.role != "admin":
        require_within_lifetime(expires_unix_s, caller.expires_unix_s)


def _validate_request(request: TokenCreateRequest) -> None:
    if request.name in (BY_KEY, GRANT):
        raise UnprocessableError(f"no token may be named {request.name!r}")
    if (request.role == "operator") != (request.node is not None):
        raise UnprocessableError("an operator's token names its node, and no other token names one")
    if request.ttl_s > MAX_LIFETIME_S:
        raise UnprocessableError(f"a token lasts at most {MAX_LIFETIME_S} s")
    if request.operations is not None:
        unknown = set(request.operations) - permissions.list_operations(request.role)
        if unknown or not request.operations:
            named = ", ".join(sorted(unknown)) or "none at all"
            raise UnprocessableError(f"operations that the role {request.role} does not have: {named}")
        if request.read_only and not permissions.list_read_operations(request.role).issuperset(
            request.operations
        ):
            raise UnprocessableError("a read-only token can have only operations that change nothing")
