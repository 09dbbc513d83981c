"""Live updates: minimal DOM changes, connection loss, and preserved form input."""

from dataclasses import dataclass

import pytest
from fastapi import FastAPI
from playwright.sync_api import Page, expect
from sqlalchemy import delete

from deploy.consortium.deployed.ports import reserve_port
from orchestrator.identity.tables import SessionRecord
from tests.browser.chromium import Tabs, served
from tests.support.dashboard_scenario import (
    AARE,
    BIRS,
    CASSARATE,
    Scenario,
    create_test_app,
    message,
    open_session,
)


@dataclass
class Hub:
    app: FastAPI
    port: int

    @property
    def url(self) -> str:
        return f"http://localhost:{self.port}"


@pytest.fixture
def hub(scenario: Scenario) -> Hub:
    return Hub(create_test_app(scenario), reserve_port())


def go_live(page: Page, path: str) -> None:
    page.goto(path)
    expect(page.locator("[data-live=live]")).to_be_visible()


def end_sessions(scenario: Scenario) -> None:
    with scenario.database.write() as unit:
        unit.execute(delete(SessionRecord))


def test_only_what_has_changed_is_touched(scenario: Scenario, hub: Hub, tabs: Tabs) -> None:
    scenario.set_up_task()
    scenario.play_round()
    page = tabs.open(hub.url, open_session(scenario, "auditor"))
    with served(hub.app, hub.port):
        go_live(page, "/tasks/1")
        page.get_by_text("Technical details", exact=True).press("Enter")
        kept = "[document.querySelector('h1'), document.querySelector('polyline'), document.activeElement]"
        page.evaluate(f"void (window.kept = {kept})")
        scenario.play_round()
        scenario.request()
        expect(page.locator(".lead")).to_contain_text(
            message("summary-task-round", round=message("round-of", n=3, total=3))
        )
        assert (
            page.evaluate(f"{kept}.map((each, place) => each !== null && each === kept[place])") == [True] * 3
        )
        expect(page.get_by_text("Terms digest")).to_be_visible()
        expect(page.locator("#quality [data-point]")).to_have_count(3)


def test_a_lost_connection_is_said_and_what_was_missed_arrives(
    scenario: Scenario, hub: Hub, tabs: Tabs
) -> None:
    scenario.set_up_task()
    page = tabs.open(hub.url, open_session(scenario, "auditor"))
    with served(hub.app, hub.port):
        go_live(page, "/")
    expect(page.get_by_text(message("live-lost"))).to_be_visible()
    scenario.request()
    with served(hub.app, hub.port):
        expect(page.get_by_text("Round 1 of 3")).to_be_visible()
        expect(page.locator("[data-live=live]")).to_be_visible()
        end_sessions(scenario)
        scenario.advance()
        expect(page).to_have_url(f"{hub.url}/login")


def test_nothing_is_lost_when_a_session_ends_in_the_middle_of_a_form(
    scenario: Scenario, hub: Hub, tabs: Tabs
) -> None:
    scenario.set_up_task(approved=())
    page = tabs.open(hub.url, open_session(scenario, "operator", BIRS))
    with served(hub.app, hub.port):
        go_live(page, "/tasks/1/approval")
        page.get_by_label("Reason for declining").fill("We have too few such letters.")
        scenario.approve(AARE)
        expect(page.get_by_text(message("approved-so-far", n=1))).to_be_visible()
        end_sessions(scenario)
        scenario.approve(CASSARATE)
        expect(page.get_by_text(message("live-ended"))).to_be_visible()
        page.get_by_role("button", name="Decline").press("Enter")
        expect(page.locator(".lead")).to_contain_text(message("summary-resubmit"))
        cookie = open_session(scenario, "operator", BIRS)
        page.context.add_cookies([{"name": "collegium_session", "value": cookie, "url": hub.url}])
        page.get_by_role("button", name="Resubmit").click()
        expect(page.locator(".lead")).to_contain_text(message("summary-approval-declined"))
        expect(page.get_by_label("Reason for declining")).to_have_value("We have too few such letters.")
