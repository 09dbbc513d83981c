"""An admin drafts a tabular task next to the networks' statistics, and reads a model's metrics."""

from pathlib import Path

from playwright.sync_api import Page, expect

from contracts.api.statistics import DatasetStatistics
from contracts.digests import sha256_digest
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.governance.drafts.service import DraftService
from tests.browser.chromium import Tabs, served, violations
from tests.support.dashboard_scenario import AARE, BIRS, SPEC, Scenario, create_test_app, open_session
from tests.support.dashboard_showcase import add_task_template
from tests.support.memory_consortium import digest
from tests.support.orchestrator_rig import INITIAL_ADAPTER, task_spec
from tests.support.task_specs import changed, to_tabular

COUNTS = DatasetStatistics(
    sites=2,
    records=615,
    heldout_records=60,
    patients=300,
    labels={"no": 500, "yes": 115},
    features={"age": {"< 50": 100, "≥ 50": 515, "missing": 0}, "ward": {"icu": 45, "other": 570}},
)


def check(page: Page, text: str) -> None:
    expect(page.locator("main")).to_contain_text(text)
    assert violations(page) == []


def test_a_tabular_task_in_the_dashboard(tabs: Tabs, tmp_path: Path) -> None:
    scenario, port = Scenario(tmp_path, spec=changed(to_tabular(SPEC), name="earlier")), reserve_port()
    app = create_test_app(scenario, public_url=(url := f"http://localhost:{port}"))
    scenario.set_up_task()
    scenario.play_round()
    scenario.validate(1, accuracy=0.871)
    add_task_template(scenario, template := to_tabular(task_spec()))
    for data in (template.canonical_bytes(), INITIAL_ADAPTER):
        scenario.artifacts.put(sha256_digest(data), [data])
    for node in (AARE, BIRS):
        app.state.services[DraftService].store_statistics(template.digest, node, COUNTS)
    with served(app, port):
        page = tabs.open(url, open_session(scenario, "admin"))
        for path, text in {
            "/tasks/1": "readmitted",
            "/tasks/1/processing-record": "readmitted",
            "/models": "0.871",
            f"/models/{digest('aggregate 1')}": "0.871",
            "/tasks/new": "readmission",
        }.items():
            page.goto(path)
            check(page, text)
        page.locator("[name=name]").fill("risk")
        check(page, "230")
        page.get_by_role("button", name="Submit to council").click()
        page.wait_for_url("**/council/**")
        check(page, "0.056")
        page.goto("about:blank")
    scenario.database.close()
