"""Which role may do what: the only place that says so.

Every operation of the API has one row; a route without a row cannot be made. ``docs/roles.md`` is held to
it, and a test tries every operation as every role.
"""

from contracts.api.identity import Role
from orchestrator.common.errors import NotAllowed
from orchestrator.web.access.principal import ROLES, Principal

_ALL: tuple[Role, ...] = ROLES
_ADMIN: tuple[Role, ...] = ("admin",)
_ROUNDS: tuple[Role, ...] = ("admin", "coordinator")
_NODES: tuple[Role, ...] = ("admin", "operator", "coordinator")
_PEOPLE: tuple[Role, ...] = ("admin", "operator", "auditor")

OPEN_OPERATIONS = frozenset({"health", "readiness", "create_challenge", "sign_in_node", "enrol"})
"""Operations that need no credential; an enrolment shows its invite, a sign-in its signature."""

NEVER_REFUSED = frozenset(
    {
        "revoke_token",
        "revoke_current_token",
        "end_session",
        "delete_webhook",
        "remove_person",
        "remove_passkey",
    }
)
"""What ends something that was counted when it was made. Whoever has a stolen token could keep its owner from
ending it otherwise."""

ALLOWED: dict[str, tuple[Role, ...]] = {
    # What the chain has made public, and how the hub is doing.
    "describe": _ALL,
    "follow_events": _ALL,
    "get_artifact": _ALL,
    "get_intent": _ALL,
    "get_model": _ALL,
    "get_model_card": _ALL,
    "get_model_comparison": _ALL,
    "get_node": _ALL,
    "get_overview": _PEOPLE,
    "get_round": _ALL,
    "get_task": _ALL,
    "list_absences": _ALL,
    "list_approvals": _ALL,
    "list_events": _ALL,
    "list_intents": _ALL,
    "list_models": _ALL,
    "list_nodes": _ALL,
    "list_reports": _ALL,
    "list_points": _ALL,
    "list_privacy_spent": _ALL,
    "list_rounds": _ALL,
    "list_faults": _ALL,
    "list_task_evaluations": _ALL,
    "list_tasks": _ALL,
    "get_artifact_size": _ALL,
    # An adapter before the chain has made it public.
    "get_unpublished_artifact": _ROUNDS,
    # What nodes sign. An operator hands in for its own node only.
    "approve_task": _NODES,
    "revoke_task": _NODES,
    "rotate_signer": _NODES,
    # Rounds.
    "check_signature": _ROUNDS,
    "create_grant": _ROUNDS,
    "put_artifact": _NODES,  # an operator with a proposer's grant only
    "propose": _ROUNDS,
    "open_proposal": _ROUNDS,
    "commit": _ROUNDS,
    "reveal": _ROUNDS,
    "attest": _ROUNDS,
    "report_absences": _ROUNDS,
    # The council's and the consortium's business.
    "admit_node": _ADMIN,
    "create_task": _ADMIN,
    "pause_task": _ADMIN,
    "unpause_task": _ADMIN,
    "cancel_task": _ADMIN,
    "record_evaluation": _ADMIN,
    # Drafting a task in a form.
    "list_task_templates": _ADMIN,
    "put_task_template": _ADMIN,
    "delete_task_template": _ADMIN,
    "preview_draft": _ADMIN,
    "draft_task": _ADMIN,
    "get_task_draft": _ADMIN,
    # Orders. A member's signature is its own proof, so a member needs no more than an auditor's token.
    "get_council": _ALL,
    "list_actions": _ALL,
    "get_action": _ALL,
    "submit_action": _PEOPLE,
    "sign_action": _PEOPLE,
    "draft_action": _ADMIN,
    "discard_action": _ADMIN,
    # What people say about a task or a fault. An operator speaks for its own network, and reads of it only.
    "decline_task": ("operator",),
    "explain_fault": ("operator",),
    "uphold_fault": _ADMIN,
    "list_comments": _PEOPLE,
    # How networks come in.
    "invite_network": _ADMIN,
    "approve_enrolment": _ADMIN,
    "end_enrolment": _ADMIN,
    "refuse_enrolment": _ADMIN,
    "get_enrolment": ("admin", "auditor"),
    "list_enrolments": ("admin", "auditor"),
    # What networks declare. Only a node's operator declares for it, and sees nobody else's.
    "publish_policy": ("operator",),
    "report_sites": ("operator",),
    "get_policy": _PEOPLE,
    "list_policies": _PEOPLE,
    "list_sites": _PEOPLE,
    "report_egress": ("operator",),
    "list_egress": _PEOPLE,
    "report_withdrawal": ("operator",),
    "get_withdrawal": _PEOPLE,
    "list_withdrawals": _PEOPLE,
    "record_remedy": _ADMIN,
    # Papers. A bundle holds the audit log.
    "get_processing_record": _PEOPLE,
    "export_evidence": ("admin", "auditor"),
    "export_audit_log": ("admin", "auditor"),
    # The audit log.
    "list_audit_rows": ("admin", "auditor"),
    "get_audit_state": ("admin", "auditor"),
    "verify_audit_log": ("admin", "auditor"),
    # People's sessions.
    "createDashboardTicket": _PEOPLE,
    "open_dashboard": _PEOPLE,
    "list_sessions": ("admin", "auditor"),
    "end_session": _ADMIN,
    "list_people": ("admin", "auditor"),
    "add_person": _ADMIN,
    "create_person_link": _ADMIN,
    "remove_person": _ADMIN,
    "add_passkey": _PEOPLE,
    "remove_passkey": _PEOPLE,
    # How busy the hub is, and who is told of what happens.
    "get_metrics": _ALL,
    "create_webhook": _ADMIN,
    "list_webhooks": _ADMIN,
    "delete_webhook": _ADMIN,
    "list_deliveries": _ADMIN,
    "replay_delivery": _ADMIN,
    "try_webhook": _ADMIN,
    # Tokens. An operator sees and makes tokens of its own node only; whoever holds a token may see,
    # replace and revoke it.
    "get_current_token": _ALL,
    "rotate_token": _ALL,
    "revoke_token": _ALL,
    "revoke_current_token": _ALL,
    "list_tokens": ("admin", "operator", "auditor"),
    "create_token": ("admin", "operator"),
}


def roles_for(operation: str) -> tuple[Role, ...]:
    """The roles that an operation is for.

    Raises:
        LookupError: it has no row here, which is a mistake of whoever added it.
    """
    if operation not in ALLOWED:
        raise LookupError(f"the operation {operation} has no row in orchestrator/web/access/permissions.py")
    return ALLOWED[operation]


def may(principal: Principal, operation: str) -> bool:
    """Whether the role allows the operation, and the credential was not narrowed to others."""
    if principal.operations is not None and operation not in principal.operations:
        return False
    return principal.role in roles_for(operation)


def require(principal: Principal, operation: str) -> None:
    """Raises NotAllowed, with a sentence that says what is needed, unless ``may``."""
    roles = roles_for(operation)
    if principal.role not in roles:
        needed = " or ".join(roles)
        raise NotAllowed(f"this needs the role {needed}; yours is {principal.role}")
    if not may(principal, operation):
        raise NotAllowed(f"this token was narrowed to other operations than {operation}")


def require_node(principal: Principal, node: str) -> None:
    """Raises NotAllowed when an operator acts for another network's node."""
    if principal.role == "operator" and principal.node != node:
        raise NotAllowed(f"you operate the node {principal.node}, not {node}")


def require_fresh(principal: Principal, now_unix_s: int) -> None:
    """Raises NotAllowed for a session that was opened long ago."""
    if not principal.is_fresh(now_unix_s):
        raise NotAllowed("this needs a sign-in of the last half hour", code="sign_in_again")


def operations_of(role: Role) -> frozenset[str]:
    """All that a role may do."""
    return frozenset(operation for operation, roles in ALLOWED.items() if role in roles)
