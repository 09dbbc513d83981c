"""A page stays current without flicker, says when it cannot, and loses nothing that was typed."""

from dataclasses import dataclass

import pytest
from fastapi import FastAPI
from playwright.sync_api import Page, expect
from sqlalchemy import delete

from deploy.demo.ports import free_ports
from orchestrator.identity.tables import SessionRecord
from tests.browser.chromium import Tabs, served
from tests.support.dashboard_scenario import AARE, BIRS, CASSARATE, Scenario, create_test_app, open_session


@dataclass
class Hub:
    app: FastAPI
    port: int

    @property
    def url(self) -> str:
        return f"http://localhost:{self.port}"


@pytest.fixture
def hub(story: Scenario) -> Hub:
    return Hub(create_test_app(story), free_ports(1)[0])


def go_live(page: Page, path: str) -> None:
    page.goto(path)
    expect(page.locator("[data-live=live]")).to_be_visible()


def end_sessions(story: Scenario) -> None:
    with story.database.write() as unit:
        unit.execute(delete(SessionRecord))


def test_only_what_has_changed_is_touched(story: Scenario, hub: Hub, tabs: Tabs) -> None:
    story.found()
    story.evaluate(0, 21)
    story.play_round(1)
    story.evaluate(1, 49)
    page = tabs.open(hub.url, open_session(story, "auditor"))
    with served(hub.app, hub.port):
        go_live(page, "/tasks/1")
        page.get_by_text("For a check by machine").press("Enter")
        kept = "[document.querySelector('h1'), document.querySelector('canvas'), document.activeElement]"
        page.evaluate(f"void (window.kept = {kept})")
        story.play_round(2)
        story.evaluate(2, 150)
        story.request(3)
        expect(page.locator(".lead")).to_contain_text(
            "gets 50.0 % right; before training it got 7.0 %. Round 3 of 3"
        )
        assert (
            page.evaluate(f"{kept}.map((each, place) => each !== null && each === kept[place])") == [True] * 3
        )
        expect(page.get_by_text("Fingerprint of the terms")).to_be_visible()
        assert page.evaluate("echarts.getInstanceByDom(curve).getOption().xAxis[0].data.length") == 3


def test_a_lost_connection_is_said_and_what_was_missed_arrives(story: Scenario, hub: Hub, tabs: Tabs) -> None:
    story.found()
    page = tabs.open(hub.url, open_session(story, "auditor"))
    with served(hub.app, hub.port):
        go_live(page, "/")
    expect(page.get_by_text("The connection to the hub is lost")).to_be_visible()
    story.request(1)
    with served(hub.app, hub.port):
        expect(page.get_by_text("Round 1 of 3")).to_be_visible()
        expect(page.locator("[data-live=live]")).to_be_visible()
        end_sessions(story)
        story.draw(1)
        expect(page).to_have_url(f"{hub.url}/login")


def test_nothing_is_lost_when_a_session_ends_in_the_middle_of_a_form(
    story: Scenario, hub: Hub, tabs: Tabs
) -> None:
    story.found(approved=())
    page = tabs.open(hub.url, open_session(story, "operator", BIRS))
    with served(hub.app, hub.port):
        go_live(page, "/tasks/1/approval")
        page.get_by_label("Not for you?").fill("We have too few such letters.")
        story.approve(AARE)
        expect(page.get_by_text("1 network takes part so far")).to_be_visible()
        end_sessions(story)
        story.approve(CASSARATE)
        expect(page.get_by_text("Your session has ended")).to_be_visible()
        page.get_by_role("button", name="Say no").press("Enter")
        expect(page.locator(".lead")).to_contain_text("What you typed is not lost")
        cookie = open_session(story, "operator", BIRS)
        page.context.add_cookies([{"name": "collegium_session", "value": cookie, "url": hub.url}])
        page.get_by_role("button", name="Send it again").click()
        expect(page.locator(".lead")).to_contain_text("You have said no")
        expect(page.get_by_label("Not for you?")).to_have_value("We have too few such letters.")
