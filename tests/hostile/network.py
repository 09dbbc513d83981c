"""A network of the consortium that is after the others, with its node's keys and its operator's rights."""

import time
from collections.abc import Iterator

from contracts.deployment import Deployment
from contracts.messages import Approval, Exit, Migration, Return, Revocation, Rotation
from orchestrator.domain import permissions
from tests.hostile.attempts import Tally
from tests.hostile.running_copy import HOSTILE, VICTIM, RunningCopy

NAME = "hostile network"
ADDRESS = "127.0.0.68"
OF_ITS_OWN = frozenset({"get_current_token", "revoke_current_token", "createDashboardTicket"})
"""They say nothing about others; the second would end the attack."""
SECRET_SITE = "ward that nobody else may know of"


def attack(copy: RunningCopy, tally: Tally, times: int) -> None:
    """Acts for another network, reads what only that may read, and has the hub pay without end."""
    victim = copy.node(VICTIM).address
    with copy.operator(VICTIM) as operator:
        sites = {"items": [{"name": SECRET_SITE, "state": "ready"}]}
        operator.put(f"/v1/nodes/{victim}/sites", json=sites).raise_for_status()
    with copy.operator(HOSTILE, ADDRESS) as client:
        for _ in range(times):
            for operation in copy.operations():
                if operation.name in OF_ITS_OWN or operation.name == "follow_events":
                    continue
                answer = client.request(operation.method, operation.path, json=operation.example)
                reads = operation.method in ("GET", "HEAD")
                may = operation.name in permissions.OPEN_OPERATIONS or (
                    reads and "operator" in permissions.ALLOWED[operation.name]
                )
                tally.judge(NAME, operation.name, answer, may=may or operation.name == "create_token")
                if SECRET_SITE in answer.text:
                    tally.note(NAME, f"read by {operation.name}", refused=False, answer=answer.text)
            for path, body in _forged(copy, victim):
                tally.judge(NAME, path, client.post(path, json=body))
            for path, body in _idle(copy):
                answer = client.post(path, json=body)
                tally.note(NAME, path, refused="nothing_changes" in answer.text, answer=answer.text)


def _idle(copy: RunningCopy) -> Iterator[tuple[str, dict[str, object]]]:
    """Its own messages, well signed, which would cost the relayer gas and change nothing."""
    domain = Deployment.parse(copy.layout.deployment.read_bytes()).registry_domain
    key, node = copy.key(HOSTILE), copy.node(HOSTILE).address
    late = {"nonce": 0, "expiry_unix_s": int(time.time()) + 3_600}
    messages = {"returns": Return(node=node, **late), "rotations": Rotation(node=node, signer=node, **late)}
    for place, message in messages.items():
        body = {"message": message.model_dump(mode="json"), "signature": message.sign(domain, key.reveal())}
        yield f"/v1/nodes/{node}/{place}", body


def _forged(copy: RunningCopy, victim: str) -> Iterator[tuple[str, dict[str, object]]]:
    """Messages in the victim's name, signed with the attacker's key."""
    deployment = Deployment.parse(copy.layout.deployment.read_bytes())
    key, other = copy.key(HOSTILE), copy.node(HOSTILE).address
    late = {"nonce": 0, "expiry_unix_s": int(time.time()) + 3_600}
    digest = "0x" + "00" * 32
    of_registry = {
        "returns": Return(node=victim, **late),
        "rotations": Rotation(node=victim, signer=other, **late),
        "exits": Exit(node=victim, amount=1, **late),
        "migrations": Migration(node=victim, successor=other, **late),
    }
    for place, message in of_registry.items():
        signature = message.sign(deployment.registry_domain, key.reveal())
        body = {"message": message.model_dump(mode="json"), "signature": signature}
        yield f"/v1/nodes/{victim}/{place}", body
    of_tasks = {
        "approvals": Approval(node=victim, task=1, spec_digest=digest, policy_digest=digest, **late),
        "revocations": Revocation(node=victim, task=1, **late),
    }
    for place, vote in of_tasks.items():
        signature = vote.sign(deployment.tasks_domain, key.reveal())
        yield f"/v1/tasks/1/{place}", {"message": vote.model_dump(mode="json"), "signature": signature}
