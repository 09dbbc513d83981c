"""Versioned network policies.

Only a network's operator can publish its policy; the consortium's admin cannot. On-chain approvals refer to a
policy by digest, so the hub keeps old versions to resolve those digests.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import rfc8785
from sqlalchemy import delete, select

from collegium.common.web.errors import NotAllowedError, UnprocessableError
from contracts.digests import sha256_digest
from orchestrator.chain.projection.lookups import require_node
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import WallClock
from orchestrator.common.versions import check_version
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.governance.members.tables import PolicyVersion
from orchestrator.web.access.principal import Principal

MAX_POLICY_BYTES = 1 << 16
MAX_POLICY_LEVELS = 32
MAX_POLICY_VERSIONS = 100
"""Versions kept per network, in addition to those that an approval refers to."""


NO_POLICY = "none"
"""The entity tag for a network that has not published a policy."""


@dataclass(frozen=True)
class PolicyService:
    """Publishes network policies."""

    database: Database
    clock: WallClock

    def publish_policy(
        self, caller: Principal, node: str, document: dict[str, Any], expected: frozenset[str] | None
    ) -> PolicyVersion:
        """Store a new version of a network's policy. Publishing the current document again is a no-op.

        Emits a `policy.published` event. Versions older than the last `MAX_POLICY_VERSIONS` are deleted,
        unless a task approval refers to them.

        Args:
            caller: Must be the network's operator.
            node: The network's node address.
            document: The policy, as any JSON object.
            expected: Policy digests from the `If-Match` header, or None for no precondition.

        Raises:
            NotAllowedError: The caller is not the network's operator.
            NotFoundError: The node was never admitted.
            UnprocessableError: The document is too large, too deeply nested, or not valid for RFC 8785.
            PreconditionFailedError: The policy has changed since the caller read it.
        """
        require_operator(caller, node)
        canonical = _canonical(document)
        with self.database.write() as unit:
            require_node(unit, node)
            newest = find_current_policy(unit, node)
            check_version(NO_POLICY if newest is None else newest.digest, expected)
            digest = sha256_digest(canonical)
            if newest is not None and newest.digest == digest:
                return newest
            version = 1 if newest is None else newest.version + 1
            policy = PolicyVersion(node, version, digest, canonical.decode(), self.clock.now_unix_s())
            unit.add(policy)
            if version > MAX_POLICY_VERSIONS:
                approved = unit[ProjectionRepository].approved_policies(node)
                is_old = PolicyVersion.version <= version - MAX_POLICY_VERSIONS
                old = delete(PolicyVersion).filter_by(node=node).where(is_old)
                unit.execute(old.where(PolicyVersion.digest.not_in(approved)))
            event = Announcement("policy.published", node=node, facts={"version": version, "digest": digest})
            unit[StreamRepository].append(event, self.clock.now_unix_s())
            return policy


def require_operator(principal: Principal, node: str) -> None:
    """Raise `NotAllowedError` unless the principal is the operator of this node."""
    if principal.role != "operator" or principal.node != node:
        raise NotAllowedError(
            f"only the operator of {node} may do this; use an operator's token", code="not_the_operator"
        )


def find_current_policy(unit: UnitOfWork, node: str) -> PolicyVersion | None:
    """Return the newest version of a network's policy, if it has published one."""
    query = select(PolicyVersion).filter_by(node=node).order_by(PolicyVersion.version.desc())
    return unit.scalar(query.limit(1))


def _canonical(document: dict[str, Any]) -> bytes:
    _check_levels(document)
    try:
        canonical = rfc8785.dumps(document)
    except rfc8785.CanonicalizationError as error:
        raise UnprocessableError(
            f"the document cannot be written as canonical JSON: {error}", code="invalid_policy"
        ) from error
    if len(canonical) > MAX_POLICY_BYTES:
        raise UnprocessableError(f"a policy has at most {MAX_POLICY_BYTES} bytes", code="invalid_policy")
    return canonical


def _check_levels(document: dict[str, Any]) -> None:
    """Reject nesting that is deep enough to break a reader's JSON parser."""
    level: list[Any] = [document]
    for _ in range(MAX_POLICY_LEVELS):
        level = [part for value in level for part in _parts(value)]
        if not level:
            return
    raise UnprocessableError(f"a policy has at most {MAX_POLICY_LEVELS} levels", code="invalid_policy")


def _parts(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    return value if isinstance(value, list) else ()
