"""The permission table: which roles may call which operation.

Creating a route without an entry fails. Tests call every operation as every role, and `make generate` writes
the table into the documentation.
"""

from collegium.common.web.errors import NotAllowedError
from contracts.api.identity import Role
from orchestrator.web.access.principal import ROLES, Principal

_ALL: tuple[Role, ...] = ROLES
_ADMIN: tuple[Role, ...] = ("admin",)
_ROUNDS: tuple[Role, ...] = ("admin", "coordinator")
_NODES: tuple[Role, ...] = ("admin", "operator", "coordinator")
_USERS: tuple[Role, ...] = ("admin", "operator", "auditor")
_READ_PREFIXES = ("describe", "export_", "follow_", "get_", "list_")

OPEN_OPERATIONS = frozenset({"health", "readiness", "create_challenge", "sign_in_node", "enrol"})
"""Operations without an API token. Enrolment presents an invite, and sign-in a signature."""

REVOCATION_OPERATIONS = frozenset(
    {"revoke_token", "revoke_current_token", "end_session", "delete_user", "remove_passkey"}
)
"""Rate limited per token instead of per account, so that a thief cannot block the revocation."""

ALLOWED: dict[str, tuple[Role, ...]] = {
    # Public chain data and the hub's status.
    "describe": _ALL,
    "follow_events": _ALL,
    "get_artifact": _ALL,
    "get_intent": _ALL,
    "get_lifecycle": _USERS,
    "get_model": _ALL,
    "get_model_card": _ALL,
    "get_node": _ALL,
    "get_overview": _USERS,
    "get_round": _ALL,
    "get_task": _ALL,
    "list_absences": _ALL,
    "get_aggregate_checks": _ALL,
    "list_approvals": _ALL,
    "list_events": _ALL,
    "list_improvements": _ALL,
    "list_intents": _ALL,
    "list_models": _ALL,
    "list_nodes": _ALL,
    "list_reports": _ALL,
    "list_points": _ALL,
    "list_privacy_spent": _ALL,
    "list_progress": _ALL,
    "list_rounds": _ALL,
    "list_faults": _ALL,
    "list_tasks": _ALL,
    "get_artifact_size": _ALL,
    # Adapters whose proposals are still sealed.
    "get_unpublished_artifact": _ROUNDS,
    # Nodes' signed messages. An operator submits only for its own node.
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
    "report_aggregate": _ROUNDS,
    # Consortium administration.
    "admit_node": _ADMIN,
    "create_task": _ADMIN,
    "start_task": _ADMIN,
    "pause_task": _ADMIN,
    "unpause_task": _ADMIN,
    "cancel_task": _ADMIN,
    # Drafting a task in a form.
    "list_task_templates": ("admin", "operator"),
    "put_task_template": _ADMIN,
    "delete_task_template": _ADMIN,
    "draft_task": _ADMIN,
    "get_template_spec": ("admin", "operator"),
    "list_statistics": _ADMIN,
    "list_template_networks": _ADMIN,
    "report_statistics": ("operator",),
    # Validation. An operator reports for its own network, and reads the results of all.
    "report_validation": ("operator",),
    "get_validation": _USERS,
    "get_study_report": _USERS,
    # Governance actions. The signature authorises the call, so a member needs only an auditor's token.
    "get_council": _ALL,
    "list_actions": _ALL,
    "get_action": _ALL,
    "get_action_spec": _USERS,
    "submit_action": _USERS,
    "sign_action": _USERS,
    "draft_action": _ADMIN,
    "discard_action": _ADMIN,
    # Comments. An operator writes and reads only those about its own network.
    "decline_task": ("operator",),
    "explain_fault": ("operator",),
    "uphold_fault": _ADMIN,
    "list_comments": _USERS,
    # Enrolment.
    "invite_network": _ADMIN,
    "withdraw_invite": _ADMIN,
    "list_invites": ("admin", "auditor"),
    "approve_enrolment": _ADMIN,
    "end_enrolment": _ADMIN,
    "refuse_enrolment": _ADMIN,
    "get_enrolment": ("admin", "auditor"),
    "list_enrolments": ("admin", "auditor"),
    # Networks' reports. An operator writes and reads only its own network's.
    "publish_policy": ("operator",),
    "report_sites": ("operator",),
    "get_policy": _USERS,
    "list_policies": _USERS,
    "list_sites": _USERS,
    "report_egress": ("operator",),
    "list_egress": _USERS,
    "report_withdrawal": ("operator",),
    "get_withdrawal": _USERS,
    "list_withdrawals": _USERS,
    "record_remedy": _ADMIN,
    # Compliance reports. An evidence bundle includes the audit log.
    "get_processing_record": _USERS,
    "export_evidence": ("admin", "auditor"),
    "export_audit_log": ("admin", "auditor"),
    # The audit log.
    "list_audit_rows": ("admin", "auditor"),
    "get_audit_state": ("admin", "auditor"),
    "verify_audit_log": ("admin", "auditor"),
    # Users and sessions.
    "create_ticket": _USERS,
    "open_dashboard": _USERS,
    "list_sessions": ("admin", "auditor"),
    "end_session": _ADMIN,
    "list_users": ("admin", "auditor"),
    "create_user": _ADMIN,
    "create_user_link": _ADMIN,
    "delete_user": _ADMIN,
    "add_passkey": _USERS,
    "remove_passkey": _USERS,
    # Metrics.
    "get_metrics": _ALL,
    # API tokens. An operator manages only its own node's; anyone can read, rotate and revoke their own token.
    "get_current_token": _ALL,
    "rotate_token": _ALL,
    "revoke_token": _ALL,
    "revoke_current_token": _ALL,
    "list_tokens": ("admin", "operator", "auditor"),
    "create_token": ("admin", "operator"),
}


def get_allowed_roles(operation: str) -> tuple[Role, ...]:
    """Return the roles that may call an operation.

    Raises:
        LookupError: The operation is missing from `ALLOWED`, which is a programming error.
    """
    if operation not in ALLOWED:
        raise LookupError(f"the operation {operation} has no row in orchestrator/web/access/permissions.py")
    return ALLOWED[operation]


def may(principal: Principal, operation: str) -> bool:
    """Return whether both the principal's role and its token's scope allow an operation."""
    if principal.operations is not None and operation not in principal.operations:
        return False
    return principal.role in get_allowed_roles(operation)


def require(principal: Principal, operation: str) -> None:
    """Raise `NotAllowedError`, naming what is missing, unless the principal may call the operation."""
    roles = get_allowed_roles(operation)
    if principal.role not in roles:
        needed = " or ".join(roles)
        raise NotAllowedError(f"this needs the role {needed}; yours is {principal.role}")
    if not may(principal, operation):
        raise NotAllowedError(f"this token's scope does not include {operation}")


def require_node(principal: Principal, node: str) -> None:
    """Raise `NotAllowedError` if the principal is the operator of a different node."""
    if principal.role == "operator" and principal.node != node:
        raise NotAllowedError(f"you operate the node {principal.node}, not {node}")


def require_recent_sign_in(principal: Principal, now_unix_s: int) -> None:
    """Raise `NotAllowedError` if the principal's session is older than 30 minutes."""
    if not principal.is_fresh(now_unix_s):
        raise NotAllowedError("this needs a sign-in of the last half hour", code="sign_in_again")


def list_operations(role: Role) -> frozenset[str]:
    """Return the ids of all operations that a role may call."""
    return frozenset(operation for operation, roles in ALLOWED.items() if role in roles)


def list_read_operations(role: Role) -> frozenset[str]:
    """Return the ids of a role's operations that change nothing: the scope of a read-only token."""
    return frozenset(each for each in list_operations(role) if each.startswith(_READ_PREFIXES))
