"""Networks report a model's validation, and the hub serves the combined result."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from collegium.cli.main import app
from collegium.common.hub_errors import HubRejectedError
from contracts.task import TaskSpec
from contracts.validation.results import VALIDATION_FILE, Validation
from contracts.validation.statistics import MAX_RISK_BINS, CohortStatistics, NetworkValidation, RiskBin
from orchestrator.models.validation import REPORT_BURST
from tests.support.databases import Databases
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS
from tests.support.validation_reports import build_report

OWN, OTHER = (network.address for network in NETWORKS[:2])


@pytest.fixture
def rig(tmp_path: Path, databases: Databases) -> Iterator[Rig]:
    rig = Rig(tmp_path, databases.new(tmp_path))
    rig.start_task(rounds=2)
    rig.play_round(1)
    yield rig
    rig.close()


def draw(rig: Rig, seed: int = 0) -> NetworkValidation:
    task = rig.get("/v1/tasks/1")
    return build_report(task["spec_digest"], task["parent_digest"], seed, bias=1.5)


@pytest.mark.both_databases
def test_the_latest_reports_add_up_and_come_with_their_model(
    rig: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, folder = rig.make_node_client(OWN), tmp_path / "model"
    monkeypatch.setattr("collegium.client.api.Client", lambda *_: client)
    (token := tmp_path / "token").write_text("unused")

    def run_command(out: Path, *words: str) -> None:
        options = [f"--out={out}", "--url=https://hub.test", f"--token-file={token}"]
        result = CliRunner().invoke(app, [*words, *options])
        assert result.exit_code == 0, result.output

    assert client.validation(1) is None
    for node, seed in ((OWN, 0), (OTHER, 1), (OWN, 2), (OWN, 2)):
        rig.make_node_client(node).report_validation(node, 1, draw(rig, seed))
    names = {each.node: each.name for each in client.nodes()}
    expected = Validation.combine({names[OWN]: draw(rig, 2), names[OTHER]: draw(rig, 1)})
    assert client.validation(1) == expected
    assert "non_events" not in rig.auditor.get("/v1/tasks/1/validation").text
    assert len(rig.get("/v1/audit?operation=report_validation")["items"]) == 3
    assert "not_validated" not in rig.get(f"/v1/models/{expected.model_digest}")["limits"]
    run_command(folder, "task", "download", "--task=1")
    assert Validation.model_validate_json((folder / VALIDATION_FILE).read_bytes()) == expected
    run_command(tmp_path / "report.html", "api", "get_study_report", "task=1")
    for text in (expected.model_digest, names[NETWORKS[2].address], "collegium verify --task 1 "):
        assert text in (tmp_path / "report.html").read_text()

    rig.play_round(2)
    assert (client.validation(1), client.validation(1, expected.model_digest)) == (None, expected)
    run_command(folder, "task", "download", "--task=1")
    assert {each.name for each in folder.iterdir()} == {"task.json", "adapter.safetensors"}


def test_a_false_report_is_disputed_by_one_network_and_outvoted_by_two(rig: Rig) -> None:
    bins = RiskBin(log_odds=-5, events=0, non_events=10**9), RiskBin(log_odds=5, events=10**9, non_events=0)
    honest, client = draw(rig), rig.make_node_client(OWN)
    false = build_report(honest.task_digest, honest.model_digest, each=CohortStatistics(risks=bins))
    client.report_validation(OWN, 1, false)
    name = next(each.name for each in client.nodes() if each.node == OWN)
    for network, dispute in zip(NETWORKS[1:], ("unresolved", "left out"), strict=False):
        rig.make_node_client(network.address).report_validation(network.address, 1, honest)
        found = client.validation(1)
        assert (found.overall.dispute, found.influence.network) == (dispute, name)
        assert rig.get("/v1/models")["items"][0]["validation"]["metric"]["is_disputed"]
        assert 'id="influence"' in rig.auditor.get("/v1/tasks/1/study-report").text
    assert found.overall.metrics["auroc"].value == pytest.approx(found.influence.without_it.value)


def test_wrong_and_too_frequent_reports_are_refused(rig: Rig) -> None:
    client, report = rig.make_node_client(OWN), draw(rig)

    def refuse(node: str = OWN, task: int = 1, **changes: str) -> str:
        with pytest.raises(HubRejectedError) as refusal:
            client.report_validation(node, task, report.model_copy(update=changes))
        return refusal.value.code

    assert refuse(OTHER) == "not_the_operator"
    assert refuse(task_digest=report.model_digest) == "wrong_task"
    assert refuse(task=2) == refuse(model_digest=report.task_digest) == "not_found"
    assert client.validation(1) is None
    path, body = f"/v1/nodes/{OWN}/validations/1", report.model_dump(mode="json")
    assert "5003 values" in rig.operator(OWN).put(path, json=dict.fromkeys(range(5000))).text
    statuses = [rig.operator(OWN).put(path, json=body).status_code for _ in range(REPORT_BURST + 1)]
    assert statuses == [204] * REPORT_BURST + [429]


def test_a_large_report_that_arrives_during_another_is_not_lost(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    bins = [
        RiskBin(log_odds=-at / 50, spread=0.01, events=100, non_events=900) for at in range(MAX_RISK_BINS)
    ]
    hospitals = {f"hospital-{number}": CohortStatistics(risks=bins) for number in range(100)}
    large, client = draw(rig).model_copy(update={"hospitals": hospitals}), rig.make_node_client(OTHER)
    combine = Validation.combine

    def combine_slowly(reports: dict[str, NetworkValidation], spec: TaskSpec) -> Validation:
        if len(reports) == 1:
            client.report_validation(OTHER, 1, large)
        return combine(reports, spec)

    monkeypatch.setattr(Validation, "combine", combine_slowly)
    rig.make_node_client(OWN).report_validation(OWN, 1, draw(rig))
    assert {len(each.hospitals) for each in client.validation(1).networks.values()} == {2, 100}
