"""Every page in Chromium: no violation by axe-core, light and dark, by keyboard, and at 390 px in German."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from deploy.consortium.deployed.ports import reserve_port
from tests.browser.chromium import NARROW, WIDE, Showcase, Tabs, served, showcase, violations
from tests.support.dashboard_scenario import Scenario, create_test_app, open_session
from tests.support.dashboard_showcase import MODEL, PAGES, report_status
from tests.support.orchestrator_rig import Network

_UNFOCUSABLE = """() => [...document.querySelectorAll("a, button, input, select, textarea, summary")]
    .filter(each => each.checkVisibility())
    .filter(each => each.tabIndex < 0 || (each.focus(), document.activeElement !== each))
    .map(each => each.outerHTML)"""
_OVERFLOWING = """() => [...document.querySelectorAll("body *")]
    .filter(each => !each.closest(".table-responsive"))
    .filter(each => each.getBoundingClientRect().right > innerWidth + 0.5)
    .map(each => each.outerHTML.slice(0, 80))"""
_ADD_LONG_WORDS = """() => document.querySelectorAll("main p")
    .forEach(each => each.append(" " + "w".repeat(80)))"""


@pytest.fixture(scope="module")
def hub(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Showcase]:
    with showcase(tmp_path_factory.mktemp("showcase")) as running:
        yield running


def dark_theme_violations(page: Page) -> list[str]:
    page.evaluate("document.documentElement.dataset.bsTheme = 'dark'")
    page.evaluate("document.getAnimations().forEach(each => each.finish())")
    return violations(page, "color-contrast")


def test_no_page_has_a_violation_and_the_keyboard_reaches_all(hub: Showcase, tabs: Tabs) -> None:
    page, found = tabs.open(hub.url), {}
    for shown in PAGES:
        hub.show(page, shown)
        page.evaluate("document.querySelectorAll('details').forEach(each => each.open = true)")
        found[shown.name] = [*violations(page), *page.evaluate(_UNFOCUSABLE), *dark_theme_violations(page)]
    assert {name: each for name, each in found.items() if each} == {}


def test_no_page_is_wider_than_a_phone(hub: Showcase, tabs: Tabs) -> None:
    page, found = tabs.open(hub.url, viewport=NARROW, locale="de-DE"), {}
    for shown in PAGES:
        hub.show(page, shown)
        page.evaluate("document.querySelectorAll('details').forEach(each => each.open = true)")
        page.evaluate(_ADD_LONG_WORDS)
        found[shown.name] = page.evaluate(_OVERFLOWING)
    assert {name: each for name, each in found.items() if each} == {}


@pytest.mark.parametrize("count", [2, 40])
def test_the_map_shows_every_hospital(count: int, scenario: Scenario, tabs: Tabs) -> None:
    app, networks = create_test_app(scenario), [Network(f"network {number}") for number in range(count)]
    with scenario.batched():
        for network in networks:
            scenario.admit(network)
    for number, network in enumerate(networks):
        report_status(app.state.services, network.address, "not_connected" if number % 2 else None)
    with served(app, port := reserve_port()):
        (page := tabs.open(f"http://localhost:{port}", open_session(scenario, "admin"))).goto("/")
        for viewport in (WIDE, NARROW):
            page.set_viewport_size(viewport)
            expect(page.locator("[data-network]:visible")).to_have_count(count)
            expect(page.locator("[data-hospital]:visible")).to_have_count(2 * count)
            expect(page.locator("[data-hospital][data-activity=offline]")).to_have_count(count // 2)
            assert [*page.evaluate(_OVERFLOWING), *violations(page)] == []


def test_a_compliance_report_prints_dark_on_light_without_the_navigation(hub: Showcase, tabs: Tabs) -> None:
    page = tabs.open(hub.url, hub.cookies["auditor"], color_scheme="dark")
    for path in ("/tasks/1/processing-record", f"/models/{MODEL}"):
        page.goto(path)
        page.emulate_media(media="print")
        assert not page.get_by_role("navigation").is_visible()
        assert page.locator("h1").evaluate("each => getComputedStyle(each).color") == "rgb(27, 35, 48)"
        assert page.pdf().startswith(b"%PDF")
