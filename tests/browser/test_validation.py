"""The page of a validated model, and its study report."""

from pathlib import Path

from playwright.sync_api import expect

from contracts.validation.results import VALIDATION_FILE, Validation
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.models.validation import ValidationService
from tests.browser.chromium import NARROW, Tabs, served, violations
from tests.support.dashboard_scenario import (
    AARE,
    BIRS,
    CASSARATE,
    NAMES,
    SPEC,
    Scenario,
    create_test_app,
    open_session,
)
from tests.support.memory_consortium import digest
from tests.support.task_specs import to_tabular
from tests.support.validation_reports import build_report


def test_from_the_model_page_to_the_report(tabs: Tabs, tmp_path: Path) -> None:
    spec, model = to_tabular(SPEC), digest("aggregate 1")
    scenario, port = Scenario(tmp_path, spec=spec), reserve_port()
    app = create_test_app(scenario, public_url=(url := f"http://localhost:{port}"))
    scenario.set_up_task()
    scenario.play_round()
    for seed, node in enumerate((AARE, BIRS)):
        app.state.services[ValidationService].record(
            1, node, build_report(spec.digest, model, seed, 1 + seed / 2)
        )
    with served(app, port):
        for options in ({"viewport": NARROW, "locale": "de-DE", "color_scheme": "dark"}, {}):
            page = tabs.open(url, open_session(scenario, "auditor"), **options)
            page.goto(f"/models/{model}")
            expect(page.locator("figure").get_by_role("img")).to_have_count(3)
            expect(page.get_by_role("rowheader", name="general")).to_have_count(2)
            expect(page.locator("#not-reported")).to_contain_text(NAMES[CASSARATE])
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
            assert violations(page) == []
        with page.expect_download() as download:
            page.get_by_role("link", name="Validation").click()
        assert download.value.suggested_filename == VALIDATION_FILE
        assert Validation.model_validate_json(download.value.path().read_bytes()).model_digest == model

        page.get_by_role("link", name="Study report").click()
        expect(page.locator(".flow")).to_have_css("display", "grid")
        assert violations(page) == []
        page.emulate_media(media="print")
        # The width of A4 within the margins.
        page.set_viewport_size({"width": 673, "height": 1000})
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    scenario.database.close()
