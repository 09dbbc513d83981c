"""The hub holds a private task whose model is bad, says why, and lets an admin go on."""

import re
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from sqlalchemy import select

from collegium.common.access.audit_log import AuditLogRow
from collegium.common.web.errors import UnavailableError
from contracts.api.lineage import hash_aggregate_inputs
from contracts.api.rounds import RoundResponse
from contracts.protocol.governance_actions import Pause, VoidRound
from contracts.protocol.phase import Phase
from contracts.task import TaskSpec
from orchestrator.events.queries import StreamRepository
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.reports.notices import list_notices
from orchestrator.worker.quality import QualityReviewer
from tests.support.dashboard_scenario import (
    POISONED,
    SPEC,
    Scenario,
    create_test_app,
    message,
    signed_in_client,
    visible_text,
)
from tests.support.local_policies import PRIVACY
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import adapter
from tests.support.task_specs import changed

TASK = "/v1/tasks/1"


@pytest.fixture
def rig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    monkeypatch.setattr("orchestrator.worker.quality.load_spec", Mock())
    rig = Rig(tmp_path)
    rig.start_task(rounds=5, appeal_s=86_400)
    yield rig
    rig.close()


def play(rig: Rig, number: int, auroc: float) -> None:
    for step in (rig.propose_all, rig.commit_all, rig.reveal_all):
        step(number)
    view = RoundResponse.model_validate(rig.round_in("attesting", number))
    inputs = hash_aggregate_inputs(view.parent_digest, [each for each in view.proposals if each.accepted])
    metric = {"name": "auroc", "source": "heldout", "value": auroc, "low": auroc - 0.02, "high": auroc + 0.02}
    body = {"inputs_digest": inputs, "digest": rig.put(adapter(9.0 + number)), "voter_metric": metric}
    rig.coordinator.put(f"{TASK}/rounds/{number}/aggregate", json=body).raise_for_status()
    rig.attest_all(number)
    rig.round_in("final", number)
    rig.step()


def restart(rig: Rig) -> None:
    rig.worker = rig.new_worker()
    rig.worker.indexer.rebuild()
    rig.step()


def test_a_harmed_task_stays_paused_until_an_admin_goes_on_or_the_round_is_voided(rig: Rig) -> None:
    play(rig, 1, 0.8)
    play(rig, 2, 0.7)
    restart(rig)
    task = rig.get(TASK)
    assert (task["status"], task["rounds_requested"]) == ("paused", 2)
    assert task["quality_alert"].items() >= {"cause": "model_harmed", "round": 2, "earlier_round": 1}.items()
    assert 'collegium_tasks{status="paused"} 1.0' in rig.admin.get("/metrics").text
    (decision,) = rig.get("/v1/overview")["decisions"]
    assert (decision["cause"], decision["until_unix_s"]) == ("model_harmed", task["expiry_unix_s"])

    assert rig.clients["auditor"].delete(f"{TASK}/pause").status_code == 403
    assert rig.admin.delete(f"{TASK}/pause").status_code == 204
    assert rig.admin.delete(f"{TASK}/pause").json()["code"] == "task_not_paused"
    restart(rig)
    play(rig, 3, 0.7)
    assert rig.get(TASK)["quality_alert"] is None, "the fall since round 1 is known"

    play(rig, 4, 0.6)
    assert rig.get(TASK)["status"] == "paused"
    rig.execute_action(VoidRound(task=1, round=4))
    play(rig, 5, 0.4)
    task = rig.get(TASK)
    assert (task["status"], task["quality_alert"]["rounds_left"]) == ("finished", 0)
    with rig.database.read() as unit:
        events = [each.announcement for each in unit[StreamRepository].after(0, 10_000)]
        assert unit.scalars(select(AuditLogRow).filter_by(operation="unpause_task", outcome="done")).one()
    pauses = [(each.kind, each.round) for each in events if each.kind.endswith("paused")]
    assert pauses == [("task.paused", 2), ("task.unpaused", None), ("task.paused", 4)]


def test_no_round_starts_while_the_spec_is_unreadable(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    play(rig, 1, 0.8)
    with monkeypatch.context() as patch:
        patch.setattr("orchestrator.worker.quality.load_spec", Mock(side_effect=UnavailableError("down")))
        play(rig, 2, 0.7)
    rig.step()
    task = rig.get(TASK)
    assert (task["status"], task["rounds_requested"]) == ("paused", 2)

    rig.execute_action(Pause(task=1))
    assert rig.admin.delete(f"{TASK}/pause").json()["file"]["action"]["call"]["kind"] == "unpause"
    assert rig.get(TASK)["quality_alert"] is None


def build_private_spec() -> TaskSpec:
    training = SPEC.training.model_dump(mode="json") | {"site_weights": "equal", "steps": 10}
    privacy = PRIVACY | {"label_noise_multiplier": 5, "max_votes": 16}
    return changed(
        SPEC, schema="collegium.task/4", privacy=privacy, training=training, aggregation={"rule": "mean"}
    )


@pytest.fixture
def private(tmp_path: Path) -> Iterator[Scenario]:
    scenario = Scenario(tmp_path, spec=build_private_spec())
    scenario.set_up_task(rounds=8)
    yield scenario
    scenario.database.close()


def review(scenario: Scenario) -> None:
    QualityReviewer(scenario.database, scenario.artifacts, scenario).run_once()
    scenario.track_waits()


def test_the_dashboard_shows_the_curve_and_the_cause_and_goes_on(private: Scenario) -> None:
    client = signed_in_client(private, create_test_app(private), "admin")
    private.play_round()
    assert 'data-no-curve="no-metric"' in client.get("/tasks/1").text, "noisy scores are no perplexity"
    private.play_round(outcome=Phase.REJECTED)
    private.play_round()
    for number, value in ((1, 7.0), (3, 9.0)):
        private.report_voter_metric(number, value, "rmse", "heldout", trivial=10, has_noise=True)
    review(private)

    page = client.get("/tasks/1").text
    assert re.findall(r'data-(?:point|trivial|rejected|alert)="(.*?)"', page) == [
        *("model_harmed", "10.0", "2", "1 7.0", "3 9.0")
    ]
    assert message("quality-hint-noise") in visible_text(page)
    for path in ("/", "/tasks/1", "/tasks/1/rounds/3"):
        assert "nats" not in visible_text(client.get(path).text)
        assert client.get(path, headers={"accept-language": "de"}).is_success
    with private.database.read() as unit:
        consortium = ConsortiumView(unit, private)
        assert [(each.party, each.cause) for each in consortium.list_statuses()[0].waits] == [
            ("hub", "model_harmed")
        ]
        assert [each.key for each in list_notices(consortium, "", 300)] == ["tasks/1#round-3"]

    form = client.get("/tasks/1/unpause").text
    assert message("summary-confirm-go_on") in visible_text(form)
    hidden = dict(re.findall(r'type="hidden" name="(.*?)" value="(.*?)"', form))
    assert "data-alert" not in client.post("/tasks/1/unpause", data=hidden).raise_for_status().text


@pytest.mark.parametrize("is_private", [True, False])
def test_only_a_private_task_pauses_for_rejected_rounds(tmp_path: Path, is_private: bool) -> None:
    scenario = Scenario(tmp_path, spec=build_private_spec() if is_private else SPEC)
    scenario.set_up_task(rounds=8, early_stopping_rounds=0)
    for _ in range(2):
        scenario.play_round(POISONED, Phase.REJECTED)
    review(scenario)
    page = signed_in_client(scenario, create_test_app(scenario), "auditor").get("/").text
    assert ('data-alert="work_refused"' in page) == is_private
    scenario.database.close()
