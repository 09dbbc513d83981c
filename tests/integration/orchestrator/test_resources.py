"""The ledger, a round's proposals, votes and reports, and the models with their cards."""

import json
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any, get_args

import pytest

from contracts.api.models import CardLimitation
from contracts.digests import sha256_digest
from orchestrator.models.cards import LIMITS
from orchestrator.rounds.reports import read_report
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import DOMAIN, Rig
from tests.support.orchestrator_rig import BY_ADDRESS, INITIAL_ADAPTER, NETWORKS, task_spec
from tests.support.task_specs import changed

REPORT = {
    "kind": "train",
    "network": "aurora",
    "sites": 3,
    "records": 900,
    "steps_per_site": 10,
    "first_loss_nats": 3.5,
    "last_loss_nats": 2.5,
    "seconds": 12.5,
    "something": "else",
}
DIGEST = sha256_digest(b"x")


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory, module_databases: Databases) -> Iterator[Rig]:
    """A hub with two finished rounds, in each of which the first proposer submitted a valid report."""
    folder = tmp_path_factory.mktemp("resources")
    rig = Rig(folder, module_databases.new(folder))
    rig.start_task()
    for number in (1, 2):
        state = rig.round_in("training", number)
        report = rig.put(json.dumps(REPORT).encode())
        for index, node in enumerate(state["proposers"]):
            network = BY_ADDRESS[node]
            rig.put(network.adapter(number))
            changes = {"report_digest": report} if index == 0 else {}
            body = network.proposal(DOMAIN, state, **changes)
            rig.post(f"/v1/tasks/1/rounds/{number}/proposals", body)
            if number == 1:
                assert rig.get("/v1/tasks/1/rounds/1/reports")["items"] == []
        rig.commit_all(number)
        rig.reveal_all(number)
        rig.attest_all(number)
        rig.round_in("final", number)
    yield rig
    rig.close()


def test_transactions_are_listed_newest_first(rig: Rig) -> None:
    items = rig.get("/v1/intents?limit=200")["items"]
    numbers = [item["intent"] for item in items]
    assert numbers == sorted(numbers, reverse=True)
    assert {item["status"] for item in items} <= {"mined", "final"}
    assert all(item["transaction_hash"] for item in items)
    first = rig.get("/v1/intents?limit=3")
    second = rig.get(f"/v1/intents?limit=3&cursor={first['next_cursor']}")
    assert [item["intent"] for item in first["items"] + second["items"]] == numbers[:6]
    assert rig.get("/v1/intents?status=refused") == {"items": [], "next_cursor": None}
    of_task = rig.get("/v1/intents?task=1&limit=200")["items"]
    assert {item["task"] for item in of_task} == {1}
    assert rig.admin.get("/v1/intents?status=none").status_code == 422
    foreign = rig.admin.get(f"/v1/intents?task=1&cursor={first['next_cursor']}")
    assert foreign.json()["code"] == "invalid_cursor"


def test_points_add_up_to_what_nodes_earned(rig: Rig) -> None:
    items: list[dict[str, Any]] = []
    cursor: str | None = ""
    while cursor is not None:
        page = rig.get(f"/v1/points?limit=3{cursor and '&cursor=' + cursor}")
        items += page["items"]
        cursor = page["next_cursor"]
    assert items == rig.get("/v1/points?limit=200")["items"]
    assert {item["round"] for item in items} == {1, 2}
    for node in rig.get("/v1/nodes")["items"]:
        own = rig.get(f"/v1/points?node={node['node']}")["items"]
        assert own == [item for item in items if item["node"] == node["node"]]
        assert sum(item["points"] for item in own) == rig.get("/v1/tasks/1")["points"].get(
            str(node["group"]), 0
        )
    assert rig.get("/v1/points?task=2")["items"] == []


def test_faults_by_task_and_node(rig: Rig) -> None:
    for query in ("task=1", f"node={NETWORKS[0].address}"):
        assert rig.get(f"/v1/faults?{query}")["items"] == []
    assert rig.admin.get("/v1/faults?node=0x12").status_code == 422


def test_unknown_round_has_no_reports(rig: Rig) -> None:
    assert rig.admin.get("/v1/tasks/1/rounds/9/reports").status_code == 404


def test_only_readable_reports_are_returned(rig: Rig) -> None:
    whole = rig.get("/v1/tasks/1/rounds/1")
    items = rig.get("/v1/tasks/1/rounds/1/reports")["items"]
    assert [item["adapter_digest"] for item in items] == [
        proposal["adapter_digest"] for proposal in whole["proposals"]
    ]
    first = next(item for item in items if item["node"] == whole["proposers"][0])
    assert first["report"] == {key: REPORT[key] for key in first["report"]}
    assert all(item["report"] is None for item in items if item is not first)
    assert all(item["weight_share"] is None for item in items)


def test_weights_are_read_from_the_proposals(tmp_path: Path, databases: Databases) -> None:
    spec = changed(task_spec(), aggregation={"rule": "weighted_mean"})
    with closing(Rig(tmp_path, databases.new(tmp_path))) as rig:
        rig.start_task(spec_digest=rig.put(spec.canonical_bytes()), proposers=3)
        state = rig.round_in("training")
        for node, records in zip(state["proposers"], (400, 900, 1600), strict=True):
            digest = rig.put(records.to_bytes(8, "little") + BY_ADDRESS[node].adapter(1))
            body = BY_ADDRESS[node].proposal(DOMAIN, state, adapter_digest=digest)
            rig.post("/v1/tasks/1/rounds/1/proposals", body)
        rig.commit_all()
        rig.reveal_all()
        rig.round_in("attesting")
        shares = {
            each["node"]: each["weight_share"] for each in rig.get("/v1/tasks/1/rounds/1/reports")["items"]
        }
    assert [shares[node] for node in state["proposers"]] == pytest.approx([2 / 9, 3 / 9, 4 / 9])


NO_REPORTS = (
    b"",
    b"\xff",
    b"[" * 50_000,
    b'{"network": "\\ud800"}',
    json.dumps(REPORT | {"seconds": 1e999}).encode(),
    json.dumps(REPORT | {"sites": 10**400}).encode(),
    json.dumps(REPORT | {"network": "<b>"}).encode(),
    b" " * (1 << 16) + json.dumps(REPORT).encode(),
)


@pytest.mark.parametrize("data", NO_REPORTS)
def test_invalid_report_is_returned_as_none(rig: Rig, data: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rig.artifacts, "_space", replace(rig.artifacts._space, limit_bytes=1 << 20))
    assert read_report(rig.artifacts, rig.put(data)) is None


def test_models_are_the_aggregates_of_final_rounds(rig: Rig) -> None:
    rounds = rig.get("/v1/tasks/1/rounds")["items"][::-1]
    models = rig.get("/v1/models")["items"]
    assert [model["digest"] for model in models] == [each["aggregate_digest"] for each in rounds]
    assert [model["is_latest"] for model in models] == [True, False]
    assert models[0]["parent_digest"] == models[1]["digest"]
    assert [each["node"] for each in models[0]["trained_by"]] == sorted(
        {each["node"] for played in rounds for each in played["proposals"] if each["standing"] == "accepted"},
        key=str.lower,
    )
    assert (rig.get("/v1/models?task=1")["items"], rig.get("/v1/models?task=2")["items"]) == (models, [])
    first = rig.get("/v1/models?limit=1")
    assert rig.get(f"/v1/models?limit=1&cursor={first['next_cursor']}")["items"] == models[1:]


def test_model_card_shows_the_models_provenance(rig: Rig) -> None:
    last, first = rig.get("/v1/models")["items"]
    card = rig.get(f"/v1/models/{last['digest']}")
    spec = task_spec()
    assert card["model"] == last
    assert (card["base_model"], card["rule"]) == (str(spec.base_model.source), "mean")
    assert [step["digest"] for step in card["lineage"]] == [
        sha256_digest(INITIAL_ADAPTER),
        first["digest"],
        last["digest"],
    ]
    accepted = [
        (number, proposal["adapter_digest"])
        for number in (1, 2)
        for proposal in rig.get(f"/v1/tasks/1/rounds/{number}")["proposals"]
        if proposal["standing"] == "accepted"
    ]
    assert accepted
    assert [(each["round"], each["adapter_digest"]) for each in card["contributions"]] == accepted
    assert [step["accepted"] for step in card["lineage"][1:]] == [
        sum(number == each for number, _ in accepted) for each in (1, 2)
    ]
    for network in card["networks"]:
        own = [each for each in card["contributions"] if each["node"] == network["node"]]
        assert network["rounds_accepted"] == len(own)
        assert network["effect_micronats"] == sum(each["effect_micronats"] for each in own)
        last_first = own and rig.get(f"/v1/tasks/1/rounds/{own[-1]['round']}")["proposers"][0]
        assert bool(network["report"]) == (last_first == network["node"])
    earlier = rig.get(f"/v1/models/{first['digest']}")
    assert [step["round"] for step in earlier["lineage"]] == [0, 1]
    assert "reports_missing" in card["limits"]
    assert "not_validated" in earlier["limits"]
    assert set(LIMITS) == set(get_args(CardLimitation))


def test_human_readable_model_card(rig: Rig) -> None:
    base = str(task_spec().base_model.source)
    digest = rig.get("/v1/models")["items"][0]["digest"]
    response = rig.auditor.get(f"/v1/models/{digest}/card")
    assert response.headers["content-type"].startswith("text/markdown")
    text = response.text
    assert text.startswith(f"# Model {digest}\n")
    for fragment in (
        "## Lineage",
        sha256_digest(INITIAL_ADAPTER),
        "| 900 |",
        base,
        "aurora",
    ):
        assert fragment in text
    for line in text.splitlines():
        assert line.replace("\\|", "").count("|") in (0, 3, 5, 6, 7), line


def test_unknown_models(rig: Rig) -> None:
    for path in (f"/v1/models/{DIGEST}", f"/v1/models/{DIGEST}/card"):
        assert rig.admin.get(path).json()["code"] == "not_found"
    assert rig.admin.get("/v1/models/0x12").status_code == 422
