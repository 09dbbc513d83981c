"""Validity and revocation of the hub's tokens, sessions, sign-in links, passkeys and invites."""

from collections.abc import Collection, Iterable

from sqlalchemy import delete, select

from collegium.common.access.credentials import TOKEN_KIND, CredentialTree
from collegium.common.web.errors import NotAllowedError
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.chain.projection.state import NodeState
from orchestrator.database import UnitOfWork
from orchestrator.database.tables import all_tables
from orchestrator.identity.tables import PasskeyRecord, SessionRecord, TokenRecord, UserRecord
from orchestrator.web.access.principal import Principal

Issuer = TokenRecord | SessionRecord | PasskeyRecord | UserRecord
LINEAGE = CredentialTree(
    {TokenRecord: TOKEN_KIND, SessionRecord: "session", PasskeyRecord: "passkey", UserRecord: "user"},
    all_tables,
)


def is_live(record: TokenRecord | SessionRecord, node: NodeState | None, now_unix_s: int) -> bool:
    """Return whether a token or session is still valid.

    It is not if it has expired, its node was dismissed, or the signing key that obtained it was replaced.

    Args:
        record: The token or session.
        node: The state of the record's node. None if it has none, or the node has never been admitted: an
            admin may issue a network's token before the council has signed.
        now_unix_s: The current time.
    """
    if record.is_expired(now_unix_s) or (node is not None and not node.admitted):
        return False
    signer = record.signer if isinstance(record, TokenRecord) else None
    return signer is None or (node is not None and node.signer == signer)


def load_nodes(unit: UnitOfWork, holders: Iterable[Principal | TokenRecord]) -> dict[str | None, NodeState]:
    """Return the state of the nodes that the given tokens or callers belong to, keyed by address.

    Runs no query if none belongs to a node.
    """
    addresses = {each.node for each in holders if each.node is not None}
    states = unit[ProjectionRepository].get_nodes(addresses).values() if addresses else ()
    return {state.node: state for state in states}


def filter_valid(unit: UnitOfWork, principals: Collection[Principal], now_unix_s: int) -> set[Principal]:
    """Return the principals whose token or session is still valid, in at most three queries.

    Args:
        unit: Database transaction.
        principals: Callers that were authenticated earlier.
        now_unix_s: Current time.
    """
    token_ids = {each.token for each in principals if each.token is not None}
    session_ids = {each.session for each in principals if each.session is not None}
    tokens: dict[int | None, TokenRecord] = {}
    sessions: dict[int | None, SessionRecord] = {}
    if token_ids:
        tokens = {
            row.id: row for row in unit.scalars(select(TokenRecord).where(TokenRecord.id.in_(token_ids)))
        }
    if session_ids:
        query = select(SessionRecord).where(SessionRecord.id.in_(session_ids))
        sessions = {row.id: row for row in unit.scalars(query)}
    nodes = load_nodes(unit, [*principals, *tokens.values()])

    def is_valid(principal: Principal) -> bool:
        token, session = tokens.get(principal.token), sessions.get(principal.session)
        if principal.token is not None and not (token and is_live(token, nodes.get(token.node), now_unix_s)):
            return False
        if principal.session is not None:
            return session is not None and is_live(session, nodes.get(session.node), now_unix_s)
        # Rotation keeps a token's id and changes its secret.
        return token is not None and token.secret_hash == principal.token_hash

    return set(filter(is_valid, principals))


def require_not_dismissed(unit: UnitOfWork, node: str | None) -> None:
    """Refuse a new credential for a dismissed network.

    Raises:
        NotAllowedError: The council has dismissed the node (code ``node_dismissed``).
    """
    state = None if node is None else unit[ProjectionRepository].node(node)
    if state is not None and not state.admitted:
        raise NotAllowedError(
            f"the council has dismissed the node {node}; it has no access until it is admitted again",
            code="node_dismissed",
        )


def collect_issuers(unit: UnitOfWork, caller: Principal, now_unix_s: int) -> list[str]:
    """Return the `kind:id` labels of the caller's user and credentials, and of those that issued them.

    Store them as the `issuers` of a credential that the caller creates: revoking any of them then revokes it
    too.

    The caller is checked again, so a request that was authenticated just before a revocation cannot leave a
    credential behind.

    Args:
        unit: The write transaction that stores the new credential.
        caller: The authenticated caller.
        now_unix_s: Current time.

    Raises:
        UnauthenticatedError: The caller's own credential is no longer valid.
    """
    sources: list[Issuer | None] = []
    if caller.session is not None:
        sources.append(unit.get(SessionRecord, caller.session))
    elif caller.token is not None:
        sources.append(unit.get(TokenRecord, caller.token))
    if sources and not filter_valid(unit, [caller], now_unix_s):
        sources = [None]
    if caller.user is not None:
        sources.append(unit.get(UserRecord, caller.user))
    if caller.passkey is not None:
        sources.append(unit.get(PasskeyRecord, caller.passkey))
    return LINEAGE.collect_issuers(unit, sources, now_unix_s)


def find_signer(unit: UnitOfWork, caller: Principal) -> str | None:
    """Return the signing key that a valid caller's token, and so all that it creates, is tied to."""
    return (
        None
        if caller.node is None or caller.token is None
        else unit.get_one(TokenRecord, caller.token).signer
    )


def load_own_sign_in(unit: UnitOfWork, caller: Principal) -> list[Issuer]:
    """Return the caller's current passkey and session, so that a cascading revocation can spare them.

    Otherwise an admin who removes the colleague who invited them would lock themselves out. The list is empty
    if the caller did not sign in with a passkey.
    """
    if caller.passkey is None:
        return []
    own = unit.get(PasskeyRecord, caller.passkey), unit.get(SessionRecord, caller.session)
    return [each for each in own if each is not None]


def revoke_node(unit: UnitOfWork, node: str) -> None:
    """Revoke all credentials of a dismissed network, so that admitting it again revives none of them."""
    for user in unit.scalars(select(UserRecord).filter_by(node=node)).all():
        LINEAGE.revoke_derived(unit, user)
    # An operator creates tokens of its own node only, and a token's sessions are deleted with it.
    unit.execute(delete(TokenRecord).filter_by(node=node))


def revoke_replaced_signers(unit: UnitOfWork, node: str, signer: str) -> None:
    """Revoke the tokens of a node's earlier signing keys, so that reusing a key revives none.

    Args:
        unit: Write transaction.
        node: Node address.
        signer: The node's current signing key.
    """
    unit.execute(delete(TokenRecord).filter_by(node=node).where(TokenRecord.signer != signer))
