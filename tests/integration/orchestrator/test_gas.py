"""Relayer gas: messages without effect are refused, and the rest count against a daily allowance."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from contracts.api.ledger import IntentStatus
from contracts.digests import sha256_digest
from contracts.protocol.messages import Approval, Revocation, Rotation
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import RelayCommit, RelayRevocation
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.options import AppOptions
from tests.support.chain_double import GAS
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import DEPLOYMENT, DOMAIN, NO_LIMITS, Rig
from tests.support.orchestrator_rig import BY_ADDRESS, NETWORKS, Network, SignedMessage, task_terms

NODE, OTHER = NETWORKS[:2]
FOREVER_UNIX_S = 1 << 40
DAY_S = 24 * 3600
PAID = 3
"""The number of messages that the allowance covers in these tests."""


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    options = AppOptions(limits=NO_LIMITS, node_gas_daily=PAID * GAS)
    rig = Rig(tmp_path, databases.new(tmp_path), options=options)
    yield rig
    rig.close()


def header(rig: Rig, node: Network, contract: str) -> dict[str, Any]:
    with rig.database.read() as unit:
        state = unit[ProjectionRepository].node(node.address)
    assert state is not None
    nonce = state.tasks_nonce if contract == "tasks" else state.registry_nonce
    return {"node": node.address, "nonce": nonce, "expiry_unix_s": FOREVER_UNIX_S}


def send(rig: Rig, message: SignedMessage, by: Network = NODE) -> tuple[int, Any]:
    """Submit a node's message, put it on chain if it is accepted, and return the response."""
    of_tasks = isinstance(message, Approval | Revocation)
    kind = f"{type(message).__name__.lower()}s"
    path = f"/v1/tasks/{message.task}/{kind}" if of_tasks else f"/v1/nodes/{message.node}/{kind}"  # type: ignore[union-attr]
    domain = DEPLOYMENT.tasks_domain if of_tasks else DEPLOYMENT.registry_domain
    response = rig.operator(by.address).post(path, json=by.signed(message, domain))
    rig.step()
    return response.status_code, response.json()


def rotation(rig: Rig, node: Network = NODE) -> Rotation:
    fields = header(rig, node, "registry")
    return Rotation(**fields, signer=f"0x{fields['nonce'] + 1:040}")


def rotate(rig: Rig, node: Network = NODE) -> tuple[int, Any]:
    return send(rig, rotation(rig, node), node)


def approve(rig: Rig, policy: bytes = b"policy") -> tuple[int, Any]:
    digests = {"terms_digest": task_terms().digest, "policy_digest": sha256_digest(policy)}
    return send(rig, Approval(**header(rig, NODE, "tasks"), task=1, **digests))


def gas_used(rig: Rig) -> int:
    with rig.database.read() as unit:
        return sum(unit[OutboxRepository].gas_by_kind().values())


def test_a_message_that_changes_nothing_is_refused_and_costs_nothing(rig: Rig) -> None:
    rig.start_task()
    rig.round_in("training")
    before = gas_used(rig)
    status, problem = send(rig, Rotation(**header(rig, NODE, "registry"), signer=NODE.address))
    assert (status, problem["code"]) == (409, "nothing_changes")
    status, problem = approve(rig)
    assert (status, problem["code"]) == (409, "nothing_changes")
    assert gas_used(rig) == before
    assert approve(rig, b"another policy")[0] == 202


def test_alternating_approve_and_revoke_stops_at_the_allowance(rig: Rig) -> None:
    rig.start_task()
    rig.step_until(lambda: len(rig.get("/v1/tasks/1")["approved"]) == len(NETWORKS))
    responses = []
    for _ in range(PAID):
        responses.append(send(rig, Revocation(**header(rig, NODE, "tasks"), task=1))[0])
        responses.append(approve(rig)[0])
    assert responses == [202] * PAID + [429, 409, 429]


def test_exhausted_allowance_reports_its_reset_time_and_spares_other_nodes(rig: Rig) -> None:
    rig.admit_networks()
    rig.worker.run_once()
    for _ in range(PAID):
        assert rotate(rig)[0] == 202
    status, problem = rotate(rig)
    assert (status, problem["code"]) == (429, "gas_allowance_used")
    assert "UTC" in problem["detail"]
    assert rotate(rig, OTHER)[0] == 202, "one member's allowance is nobody else's"
    response = rig.operator(NODE.address).post(
        f"/v1/nodes/{NODE.address}/rotations",
        json=NODE.signed(rotation(rig, NODE), DEPLOYMENT.registry_domain),
    )
    rig.clock.unix_s += int(response.headers["retry-after"])
    assert rotate(rig)[0] == 202, "the next day"


def test_allowance_survives_a_restart_and_a_reorganisation(rig: Rig, tmp_path: Path) -> None:
    rig.admit_networks()
    rig.worker.run_once()
    for _ in range(PAID):
        assert rotate(rig)[0] == 202
    rig.chain.reorganise(depth=1)
    rig.step_until(lambda: rig.get("/v1/intents?limit=1")["items"][0]["status"] in ("mined", "final"))
    options = AppOptions(limits=NO_LIMITS, node_gas_daily=PAID * GAS)
    again = Rig(tmp_path, rig.database_url, options=options)
    body = NODE.signed(rotation(rig, NODE), DEPLOYMENT.registry_domain)
    assert (
        again.operator(NODE.address).post(f"/v1/nodes/{NODE.address}/rotations", json=body).status_code == 429
    )
    again.close()


def test_round_messages_are_charged_only_when_the_chain_refuses_them(rig: Rig) -> None:
    rig.start_task()
    rig.propose_all()
    state = rig.round_in("committing")
    node = BY_ADDRESS[state["voters"][0]]
    body = node.commit(DOMAIN, state)
    commits = "/v1/tasks/1/rounds/1/commits"
    for attempt in range(PAID):
        intent = rig.post(commits, body)["intent"]
        with rig.database.write() as unit:
            queued = unit[OutboxRepository].by_id(intent)
            assert queued is not None
            assert isinstance(queued.call, RelayCommit)
            # Simulate a wallet that accepts its signature when queried but rejects it in the block.
            refused = replace(queued, status=IntentStatus.REFUSED, gas_used=(attempt + 1) * GAS)
            unit[OutboxRepository].save(refused, IntentStatus.QUEUED)
    response = rig.admin.post(commits, json=body)
    # Not 429: the coordinator would wait, which would delay all other nodes.
    assert (response.status_code, "allowance" in response.text or "pays" in response.text) == (409, True)
    others = [BY_ADDRESS[each] for each in state["voters"][1:]]
    assert all(rig.admin.post(commits, json=each.commit(DOMAIN, state)).is_success for each in others)


def test_round_messages_are_sent_first_and_batched(rig: Rig) -> None:
    rig.start_task(voters=3)
    rig.step_until(lambda: len(rig.get("/v1/tasks/1")["approved"]) == len(NETWORKS))
    rig.propose_all()
    state = rig.round_in("committing")
    first, *others = (BY_ADDRESS[each] for each in state["voters"])
    commits = "/v1/tasks/1/rounds/1/commits"
    revocation = Revocation(**header(rig, first, "tasks"), task=1)
    rig.post("/v1/tasks/1/revocations", first.signed(revocation, DEPLOYMENT.tasks_domain))
    for node in (first, *others):
        rig.post(commits, node.commit(DOMAIN, state))
    rig.worker.run_once()
    with rig.database.read() as unit:
        slots = unit[OutboxRepository].open_slots()
    kinds = [[type(intent.call) for intent in slot.intents] for slot in slots]
    assert kinds[0] == [RelayCommit] * len(state["voters"])
    assert kinds[1] == [RelayRevocation]
