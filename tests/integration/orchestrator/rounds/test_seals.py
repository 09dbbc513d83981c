"""Sealed proposals: the hub keeps their digests secret and opens them when Training ends."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from contracts.digests import sha256_digest
from contracts.protocol.messages import Proposal
from orchestrator.chain.outbox.queries import OutboxRepository
from orchestrator.chain.ports import RelayProposal
from orchestrator.events.queries import StreamRepository
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import DOMAIN, Rig
from tests.support.orchestrator_rig import ADMIN, BY_ADDRESS, REPORT, adapter, task_terms


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


ROUND = "/v1/tasks/1/rounds/1"


def collect_auditor_view(rig: Rig, node: str) -> str:
    """Return everything an auditor can read about the round and the node, including all events."""
    with rig.database.read() as unit:
        visible = [
            repr(unit[StreamRepository].newest(ADMIN, 1_000)),
            repr(unit[OutboxRepository].settled_from_block(0)),
        ]
    names = {
        "task": 1,
        "round_number": 1,
        "node": node,
        "intent": rig.get("/v1/intents")["items"][0]["intent"],
    }
    for path, methods in rig.get("/v1/openapi.json")["paths"].items():
        for name, value in names.items():
            path = path.replace(f"{{{name}}}", str(value))
        if "get" in methods and "{" not in path and path != "/v1/events":
            visible.append(rig.auditor.get(f"{path}?limit=200").text)
    return "".join(visible)


def test_no_route_reveals_a_sealed_digest_and_a_new_worker_opens_it(rig: Rig) -> None:
    rig.start_task()
    state = rig.round_in("training")
    first = BY_ADDRESS[state["proposers"][0]]
    secrets = [rig.put(first.adapter(1)), sha256_digest(REPORT)]
    rig.post(f"{ROUND}/proposals", first.proposal(DOMAIN, state))
    rig.step_until(lambda: rig.get(ROUND)["sealed"])
    early = rig.coordinator.post(f"{ROUND}/openings", json={"message": first.opening(state).model_dump()})
    assert early.json()["code"] == "wrong_phase"
    rig.step()
    visible = collect_auditor_view(rig, first.address)
    assert "put_artifact" in visible
    rival = rig.operator(state["proposers"][1])
    for digest in secrets:
        assert digest[2:] not in visible
        assert rival.get(f"/v1/artifacts/{digest}").status_code == 403
        assert rival.head(f"/v1/artifacts/{digest}").status_code == 403

    # The round continues only with a majority of the proposals.
    second = BY_ADDRESS[state["proposers"][1]]
    rig.put(second.adapter(1))
    rig.post(f"{ROUND}/proposals", second.proposal(DOMAIN, state))
    rig.step_until(lambda: len(rig.get(ROUND)["sealed"]) == 2)

    rig.worker.reconciler = rig.new_worker().reconciler
    rig.chain.mine(seconds=task_terms().training_s)
    (opened,) = (each for each in rig.round_in("committing")["proposals"] if each["node"] == first.address)
    assert [opened["adapter_digest"], opened["report_digest"]] == secrets
    assert rival.get(f"/v1/artifacts/{secrets[0]}").content == first.adapter(1)


def test_seal_that_bypassed_the_hub_is_opened_by_whoever_knows_its_digests(rig: Rig) -> None:
    rig.start_task()
    state = rig.propose_all()
    # It reaches the chain before the other seal of the same node, which the hub holds.
    node, digest = BY_ADDRESS[state["proposers"][0]], sha256_digest(adapter(55.0))
    body = node.proposal(DOMAIN, state, adapter_digest=digest)
    rig.chain.send(RelayProposal(Proposal.parse(body.pop("message")), **body))
    rig.step_until(lambda: len(rig.get(ROUND)["proposals"]) == 2)
    assert rig.get(ROUND)["phase"] == "opening"
    sent = [each["node"] for each in rig.get("/v1/intents")["items"] if each["kind"] == "opening"]
    assert sorted(sent) == sorted(state["proposers"][1:])

    wrong = rig.coordinator.post(f"{ROUND}/openings", json={"message": node.opening(state).model_dump()})
    assert (wrong.status_code, wrong.json()["code"]) == (422, "wrong_seal")
    rig.post(f"{ROUND}/openings", {"message": node.opening(state, adapter_digest=digest).model_dump()})
    assert digest in [each["adapter_digest"] for each in rig.round_in("committing")["proposals"]]
