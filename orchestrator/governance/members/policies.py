"""What a network declares of itself at the hub: the policy that its approvals name by digest.

Nobody else may declare it, the consortium's admin neither. A policy is kept in every version that there was,
so that an approval on chain can be read with the document that its digest stands for.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import rfc8785
from sqlalchemy import delete, select

from contracts.digests import sha256_digest
from orchestrator.chain.projection.lookups import require_node
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import Clock
from orchestrator.common.errors import NotAllowed, NotFound, UnprocessableError
from orchestrator.common.pages import Key, Page
from orchestrator.common.versions import check_version
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.governance.members.tables import PolicyVersion
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal

MAX_POLICY_BYTES = 1 << 16
MAX_POLICY_LEVELS = 32
MAX_POLICY_VERSIONS = 100
"""Of each network, beside those that it approved tasks under."""


NO_POLICY = "none"
"""The version of a policy that was never declared."""


@dataclass(frozen=True)
class PolicyService:
    """Reads and replaces what networks declare; ``expected`` names the versions that a change may meet."""

    database: Database
    clock: Clock

    def policy(self, caller: Principal, node: str) -> PolicyVersion:
        """A network's policy as it is now. Raises NotAllowed, NotFound."""
        permissions.require_node(caller, node)
        with self.database.read() as unit:
            require_node(unit, node)
            newest = _newest_policy(unit, node)
        if newest is None:
            raise NotFound(f"{node} has declared no policy")
        return newest

    def policies(self, caller: Principal, node: str, after: Key | None, limit: int) -> Page[PolicyVersion]:
        """The versions of a network's policy, oldest first. Raises NotAllowed, NotFound."""
        permissions.require_node(caller, node)
        with self.database.read() as unit:
            require_node(unit, node)
            return unit.page(select(PolicyVersion).filter_by(node=node), PolicyVersion.version, after, limit)

    def publish_policy(
        self, caller: Principal, node: str, document: dict[str, Any], expected: frozenset[str] | None
    ) -> PolicyVersion:
        """Keep a new version of a network's policy; the same document again changes nothing.

        Raises:
            NotAllowed: somebody else asks. NotFound: it was never admitted.
            UnprocessableError: the document has no canonical form, is too long, or too deep.
            PreconditionFailed: the policy was changed meanwhile.
        """
        require_operator(caller, node)
        canonical = _canonical(document)
        with self.database.write() as unit:
            require_node(unit, node)
            newest = _newest_policy(unit, node)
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
    """Raises NotAllowed unless the principal operates the node."""
    if principal.role != "operator" or principal.node != node:
        raise NotAllowed(
            f"only the operator of {node} declares this, with an operator's token", code="not_the_operator"
        )


def _newest_policy(unit: UnitOfWork, node: str) -> PolicyVersion | None:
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
    """Refuse what is nested so deep that those who read it would give up."""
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
