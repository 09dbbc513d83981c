"""Attacker: a member network that uses its node's keys and operator rights against the others."""

import time
from collections.abc import Iterator

from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import Dismiss, GovernanceAction, GovernanceActionFile
from contracts.protocol.messages import Approval, Domain, Revocation, Rotation
from contracts.protocol.terms import Terms
from orchestrator.web.access import permissions
from tests.hostile.attempts import AttemptLog
from tests.hostile.target import Target
from tier_global.keys import SigningKey

NAME = "hostile network"
ADDRESS = "127.0.0.68"
SELF_SERVICE_OPERATIONS = frozenset({"get_current_token", "revoke_current_token", "create_ticket"})
"""Skipped: they reveal nothing about others, and revoking the token would end the attack."""
SECRET_SITE = "ward that nobody else may know of"


def attack(target: Target, log: AttemptLog, times: int) -> None:
    """Try to act for another network, read its private data, and waste the relayer's gas."""
    victim = target.node(target.victim).address
    with target.operator(target.victim) as operator:
        sites = {"sites": [{"name": SECRET_SITE}]}
        operator.put(f"/v1/nodes/{victim}/sites", json=sites).raise_for_status()
    with target.operator(target.hostile, ADDRESS) as client:
        for _ in range(times):
            for operation in target.operations():
                if operation.name in SELF_SERVICE_OPERATIONS or operation.name == "follow_events":
                    continue
                response = client.request(operation.method, operation.path, json=operation.example)
                reads = operation.method in ("GET", "HEAD")
                allowed = operation.name in permissions.OPEN_OPERATIONS or (
                    reads and "operator" in permissions.ALLOWED[operation.name]
                )
                log.record_response(
                    NAME, operation.name, response, allowed=allowed or operation.name == "create_token"
                )
                if SECRET_SITE in response.text:
                    log.record(NAME, f"read by {operation.name}", refused=False, outcome=response.text)
            for path, body in _forged(target, victim):
                log.record_response(NAME, path, client.post(path, json=body))
            for path, body in _no_op_messages(target):
                response = client.post(path, json=body)
                log.record(NAME, path, refused="nothing_changes" in response.text, outcome=response.text)


def _no_op_messages(target: Target) -> Iterator[tuple[str, dict[str, object]]]:
    """Yield validly signed messages that would cost the relayer gas and change nothing."""
    domain = Deployment.parse(target.layout.deployment.read_bytes()).registry_domain
    key, node = target.key(target.hostile), target.node(target.hostile).address
    late = {"nonce": 0, "expiry_unix_s": int(time.time()) + 3_600}
    yield f"/v1/nodes/{node}/rotations", _signed(Rotation(node=node, signer=node, **late), domain, key)


def _signed(message: Approval | Revocation | Rotation, domain: Domain, key: SigningKey) -> dict[str, object]:
    return {"message": message.model_dump(mode="json"), "signature": message.sign(domain, key.reveal())}


def _forged(target: Target, victim: str) -> Iterator[tuple[str, dict[str, object]]]:
    """Yield messages in the victim's and the council's name, signed with the attacker's key."""
    deployment = Deployment.parse(target.layout.deployment.read_bytes())
    key, other = target.key(target.hostile), target.node(target.hostile).address
    late = {"nonce": 0, "expiry_unix_s": int(time.time()) + 3_600}
    with target.admin() as admin:
        terms = Terms.parse(admin.get("/v1/tasks/1").raise_for_status().json()["terms"])
        members = admin.get("/v1/council").raise_for_status().json()["members"]
    rotation = Rotation(node=victim, signer=other, **late)
    yield f"/v1/nodes/{victim}/rotations", _signed(rotation, deployment.registry_domain, key)
    approval = Approval(node=victim, task=1, terms_digest=terms.digest, policy_digest=terms.digest, **late)
    yield "/v1/tasks/1/approvals", _signed(approval, deployment.tasks_domain, key)
    yield (
        "/v1/tasks/1/revocations",
        _signed(Revocation(node=victim, task=1, **late), deployment.tasks_domain, key),
    )
    action = GovernanceAction.draft(Dismiss(node=victim), deployment, expiry_unix_s=late["expiry_unix_s"])
    (signature,) = GovernanceActionFile(action=action).signed(key.reveal()).signatures.values()
    for signers in ([other], members):
        yield (
            "/v1/governance-actions",
            GovernanceActionFile(action=action, signatures=dict.fromkeys(signers, signature)).model_dump(
                mode="json"
            ),
        )
