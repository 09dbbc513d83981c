"""Task templates, and tasks that an admin drafts at the hub."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from collegium.common.hub_errors import HubRejectedError
from collegium.common.web.errors import UnavailableError
from contracts.api.statistics import DatasetStatistics
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import CreateTask
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from orchestrator.artifacts.checks import load_spec
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.governance.drafts import service
from orchestrator.governance.members.tables import Withdrawal
from orchestrator.governance.members.withdrawals import list_related_withdrawals
from orchestrator.tasks.queries import SpecRepository
from tests.integration.orchestrator.worker.test_retention import age, retention
from tests.support.databases import Databases, statements
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import INITIAL_ADAPTER, NETWORKS, adapter, build_terms, task_spec
from tests.support.task_specs import changed, to_tabular

TEMPLATE = task_spec("template")
DESCRIPTION = {"name": "wards", "purpose": "Suggests a ward."}


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    yield rig
    rig.close()


def task_template(rig: Rig, spec: TaskSpec = TEMPLATE) -> Any:
    rig.put(INITIAL_ADAPTER)
    return rig.admin.put(f"/v1/task-templates/{rig.put(spec.canonical_bytes())}")


def list_templates(rig: Rig) -> list[str]:
    return [each["task_template"] for each in rig.get("/v1/task-templates")["items"]]


def find_invalid_field(rig: Rig, draft: dict[str, Any]) -> str:
    refusal = rig.admin.post("/v1/drafts", json=draft)
    assert (refusal.status_code, refusal.json()["code"]) == (422, "invalid_draft")
    return str(refusal.json()["detail"].partition(":")[0])


def test_a_task_is_created_from_a_template(rig: Rig) -> None:
    rig.admit_networks()
    requested_nodes = sorted(network.address for network in NETWORKS[:3])
    draft = {
        **DESCRIPTION,
        "task_template": task_template(rig).json()["task_template"],
        "terms": {"rounds": 7, "tolerance": 0.1},
        "requested_nodes": [node.lower() for node in requested_nodes],
    }
    action = rig.post("/v1/drafts", draft)
    assert rig.post("/v1/drafts", draft) == action
    assert find_invalid_field(rig, draft | {"terms": {"rounds": 3}}) == "name"
    rig.sign_action(action)
    (task,) = rig.step_until(lambda: rig.get("/v1/tasks")["items"])
    assert (task["terms"]["rounds"], task["terms"]["tolerance_micronats"]) == (7, 100_000)
    assert task["spec_digest"] == changed(TEMPLATE, name="wards", purpose="Suggests a ward.").digest
    assert (task["name"], task["purpose"], task["requested_nodes"]) == (
        "wards",
        "Suggests a ward.",
        requested_nodes,
    )
    assert find_invalid_field(rig, draft) == "name"
    assert list_templates(rig) == [TEMPLATE.digest]
    again = rig.app.state.services[service.DraftService].suggest_repetition(1)
    assert (again.name, list(again.requested_nodes)) == ("wards-2", requested_nodes)
    assert rig.post("/v1/drafts", again.model_dump())["status"] == "waiting"


def test_training_settings_and_impossible_terms_are_refused(rig: Rig) -> None:
    rig.admit_networks()
    draft = {**DESCRIPTION, "task_template": task_template(rig).json()["task_template"]}
    for change in (
        {"steps": 2},
        {"terms": {"steps": 2}},
        {"terms": {"rounds": True}},
        {"terms": {"training_s": 0}},
        {"terms": {"not_before_unix_s": rig.clock.unix_s + 10**8}},
        {"terms": {"gate": "0x" + "11" * 20}},
    ):
        assert rig.admin.post("/v1/drafts", json=draft | change).status_code == 422, change
    assert rig.get("/v1/governance-actions?status=waiting")["items"] == []


@pytest.mark.parametrize("change", [{"name": "my-task"}, {"purpose": " "}, {"purpose": "One sentence."}])
def test_no_operation_drafts_a_task_without_a_name_and_a_purpose(rig: Rig, change: dict[str, str]) -> None:
    rig.admit_networks()
    spec = changed(TEMPLATE, **change)
    assert task_template(rig, spec).is_success, "a template needs neither"
    terms = build_terms(spec)
    for path, body in {
        "/v1/drafts": {**DESCRIPTION, **change, "task_template": spec.digest},
        "/v1/tasks": {"name": "wards", "terms": terms},
        "/v1/governance-action-drafts": {"call": {"kind": "create_task", "terms": terms}},
    }.items():
        refusal = rig.admin.post(path, json=body)
        assert (refusal.status_code, refusal.json()["code"]) == (422, "undescribed_task"), path


def test_a_task_of_an_earlier_release_needs_a_name_and_a_purpose_only_to_be_repeated(rig: Rig) -> None:
    rig.admit_networks()
    rig.put(INITIAL_ADAPTER)
    rig.put((old := changed(TEMPLATE, name="my-task", purpose=None)).canonical_bytes())
    rig.execute_action(CreateTask(terms=Terms.parse(build_terms(old))))
    (task,) = rig.step_until(lambda: rig.get("/v1/tasks")["items"])
    assert load_spec(rig.artifacts, task["spec_digest"]) == old
    again = rig.app.state.services[service.DraftService].suggest_repetition(1).model_dump()
    assert (again["name"], again["purpose"]) == ("", "")
    assert rig.post("/v1/drafts", again | DESCRIPTION)["status"] == "waiting"


def test_name_of_a_discarded_action_can_be_reused(rig: Rig) -> None:
    rig.admit_networks()
    draft = {**DESCRIPTION, "task_template": task_template(rig).json()["task_template"]}
    rig.admin.delete(f"/v1/governance-actions/{rig.post('/v1/drafts', draft)['action']}")
    assert rig.post("/v1/drafts", draft | {"purpose": "Another."})["status"] == "waiting"


def test_task_template_is_kept_until_it_is_withdrawn(rig: Rig) -> None:
    rig.step()
    rig.put(TEMPLATE.canonical_bytes())
    assert rig.admin.put(f"/v1/task-templates/{TEMPLATE.digest}").json()["code"] == "artifact_missing"
    assert find_invalid_field(rig, {**DESCRIPTION, "task_template": TEMPLATE.digest}) == "task_template"
    task_template(rig)
    age(rig, 31)
    assert retention(rig).sweep() == []
    assert [rig.admin.delete(f"/v1/task-templates/{TEMPLATE.digest}").status_code for _ in range(2)] == [
        204,
        404,
    ]
    assert set(retention(rig).sweep()) == {TEMPLATE.digest, TEMPLATE.initial_adapter_digest}


def test_number_of_task_templates_is_limited(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "MAX_TASK_TEMPLATES", 1)
    assert [task_template(rig, spec).status_code for spec in (TEMPLATE, task_spec("more"), TEMPLATE)] == [
        200,
        409,
        200,
    ]


def test_tasks_with_finished_specs_get_their_purpose_and_one_template(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.put(INITIAL_ADAPTER)
    specs = [changed(task_spec(name), purpose=f"For {name}.") for name in ("one", "two")]
    for spec in specs:
        rig.put(spec.canonical_bytes())
        rig.post("/v1/tasks", {"name": spec.name, "terms": build_terms(spec)})

    def away(*_: object) -> bytes:
        raise UnavailableError("the bucket does not respond")

    with monkeypatch.context() as patch:
        patch.setattr(rig.artifacts, "read", away)
        rig.step()
    assert list_templates(rig) == []
    rig.step()
    assert len(list_templates(rig)) == 1
    with rig.database.read() as unit, statements(rig.database) as sent:
        metadata = unit[SpecRepository].load_metadata([TEMPLATE.digest, *(spec.digest for spec in specs)])
    assert [each.purpose for each in metadata.values()] == [None, "For one.", "For two."]
    assert len([each for each in sent if "SELECT" in str(each)]) == 1


def test_task_continues_from_a_model(rig: Rig) -> None:
    rig.start_task(rounds=1)
    model = rig.play_round()["aggregate_digest"]
    draft = {**DESCRIPTION, "task_template": rig.get("/v1/tasks/1")["spec_digest"]}
    continued = rig.post("/v1/drafts", draft | {"start_from": model})["file"]["action"]["call"]["terms"]
    assert continued["initial_adapter_digest"] == model
    assert find_invalid_field(rig, draft | {"start_from": rig.put(adapter(5.0))}) == "start_from"
    other = changed(
        TEMPLATE,
        adapter={
            "method": "lora",
            "rank": 1,
            "alpha": 2,
            "target_modules": ["q_proj"],
            "layers_to_transform": [0],
        },
    )
    task_template(rig, other)
    assert (
        find_invalid_field(rig, draft | {"start_from": model, "task_template": other.digest}) == "start_from"
    )


def test_a_withdrawal_reaches_a_task_whose_initial_adapter_was_extracted_from_a_model(rig: Rig) -> None:
    rig.start_task(rounds=1)
    model = rig.play_round()["aggregate_digest"]
    spec = changed(task_spec(), initial_adapter_digest=sha256_digest(adapter(7.0)))
    with rig.database.write() as unit:
        chain = unit[ProjectionRepository]
        (task,), (first,) = chain.tasks(), chain.final_rounds(1)
        unit[SpecRepository].upsert(spec.digest, spec).source_digest = model
        digests = {"spec_digest": spec.digest, "initial_adapter_digest": spec.initial_adapter_digest}
        chain.save(replace(task, task=2, terms=task.terms.model_copy(update=digests)))
        unit.add(Withdrawal(first.proposals[0].node, 1, 1, 1, 0))
    with rig.database.read() as unit:
        (found,) = list_related_withdrawals(unit, task=2)
    assert [(each.task, each.round) for each in found.models] == [(1, 1), (2, 0)]


def test_another_kind_keeps_its_templates_data_and_calibration(rig: Rig) -> None:
    rig.admit_networks()
    template = to_tabular(TEMPLATE)
    draft = {**DESCRIPTION, "task_template": task_template(rig, template).json()["task_template"]}
    rig.sign_action(rig.post("/v1/drafts", draft))
    (task,) = rig.step_until(lambda: rig.get("/v1/tasks")["items"])
    spec = load_spec(rig.artifacts, task["spec_digest"])
    assert (spec.data, spec.min_improvement_micronats) == (template.data, template.min_improvement_micronats)
    assert task["terms"]["tolerance_micronats"] == 56_000


def test_a_network_reports_only_its_own_statistics_for_a_template(rig: Rig) -> None:
    rig.admit_networks()
    task_template(rig)
    own, other = (network.address for network in NETWORKS[:2])
    client, path = rig.make_node_client(own), f"/v1/task-templates/{TEMPLATE.digest}"
    assert TaskSpec.parse(client.template_spec(TEMPLATE.digest)).digest == TEMPLATE.digest
    for records in (10, 20):
        counts = DatasetStatistics(
            sites=1, records=records, heldout_records=0, patients=0, labels={}, features={}
        )
        client.report_statistics(own, TEMPLATE.digest, counts)
    for node, digest in ((other, TEMPLATE.digest), (own, TEMPLATE.initial_adapter_digest)):
        with pytest.raises(HubRejectedError):
            client.report_statistics(node, digest, counts)
    assert [each["statistics"]["records"] for each in rig.get(f"{path}/statistics")["items"]] == [20]
    rig.admin.delete(path)
    assert rig.get(f"{path}/statistics")["items"] == []
