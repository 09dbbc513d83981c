"""Every page in Chromium: no violation by axe-core, light and dark, by keyboard, and at 390 px in German."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Page

from tests.browser.chromium import NARROW, Showcase, Tabs, showcase, violations
from tests.support.dashboard_showcase import MODEL, PAGES

_UNFOCUSABLE = """() => [...document.querySelectorAll("a, button, input, select, textarea, summary")]
    .filter(each => each.checkVisibility())
    .filter(each => each.tabIndex < 0 || (each.focus(), document.activeElement !== each))
    .map(each => each.outerHTML)"""
_OVERFLOWING = """() => [...document.querySelectorAll("body *")]
    .filter(each => !each.closest(".table-responsive"))
    .filter(each => each.getBoundingClientRect().right > innerWidth + 0.5)
    .map(each => each.outerHTML.slice(0, 80))"""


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
        found[shown.name] = page.evaluate(_OVERFLOWING)
    assert {name: each for name, each in found.items() if each} == {}


def test_a_compliance_report_prints_dark_on_light_without_the_navigation(hub: Showcase, tabs: Tabs) -> None:
    page = tabs.open(hub.url, hub.cookies["auditor"], color_scheme="dark")
    for path in ("/tasks/1/processing-record", f"/models/{MODEL}"):
        page.goto(path)
        page.emulate_media(media="print")
        assert not page.get_by_role("navigation").is_visible()
        assert page.locator("h1").evaluate("each => getComputedStyle(each).color") == "rgb(27, 35, 48)"
        assert page.pdf().startswith(b"%PDF")
