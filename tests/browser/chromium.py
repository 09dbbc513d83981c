"""Browser test support: Chromium, a running hub, and accessibility checks."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from fastapi import FastAPI
from playwright.sync_api import Browser, Page, expect, sync_playwright

from deploy.consortium.deployed.ports import reserve_port
from orchestrator.dashboard.assets import MODULES_FOLDER
from tests.support import dashboard_showcase
from tests.support.dashboard_scenario import BIRS, Scenario, create_test_app, open_session
from tests.support.orchestrator_server import serving

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
WIDE, NARROW = {"width": 1440, "height": 900}, {"width": 390, "height": 844}
TIMEOUT_MS = 60_000
"""Generous, because busy machines are slow."""
expect.set_options(timeout=TIMEOUT_MS)


@contextmanager
def running_chromium() -> Iterator[Browser]:
    """Run headless Chromium."""
    arguments = ["--disable-gpu", "--disable-background-networking", *["--no-sandbox"] * (os.geteuid() == 0)]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=arguments)
        yield browser
        browser.close()


@contextmanager
def served(app: FastAPI, port: int) -> Iterator[None]:
    """Serve the app at `http://localhost:PORT`. Browsers do not create passkeys for an IP address."""
    with serving(SimpleNamespace(app=app), port=port):  # type: ignore[arg-type]
        yield


@dataclass
class Tabs:
    """Opens pages in separate browser contexts, and fails on script errors or CSP violations."""

    browser: Browser
    pages: list[Page] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    def open(self, url: str, cookie: str | None = None, **options: Any) -> Page:
        """Open a blank page whose relative URLs resolve against `url`."""
        defaults = {"viewport": WIDE, "locale": "en-GB", "timezone_id": "UTC", "color_scheme": "light"}
        context = self.browser.new_context(base_url=url, **defaults | options)
        context.set_default_timeout(TIMEOUT_MS)
        if cookie is not None:
            context.add_cookies([{"name": "collegium_session", "value": cookie, "url": url}])
        page = context.new_page()
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("console", lambda entry: self.errors.append(entry.text) if entry.type == "error" else None)
        self.pages.append(page)
        return page

    def close(self) -> None:
        """Close all pages and assert that none logged an error, other than a failed request."""
        for page in self.pages:
            page.context.close()
        assert [each for each in self.errors if "Failed to load resource" not in each] == []


@dataclass
class Showcase:
    """A running hub with the showcase data."""

    url: str
    action: str
    cookies: dict[str, str]

    def show(self, page: Page, shown: dashboard_showcase.ShowcasePage) -> None:
        """Open a showcase page as its role."""
        page.context.add_cookies(
            [{"name": "collegium_session", "value": self.cookies[shown.role], "url": self.url}]
        )
        response = page.goto(shown.path.format(action=self.action))
        assert response is not None
        assert response.ok, shown


@contextmanager
def showcase(folder: Path) -> Iterator[Showcase]:
    """Serve the showcase on a free port."""
    scenario, port = Scenario(folder), reserve_port()
    app = create_test_app(scenario, public_url=f"http://localhost:{port}")
    action = dashboard_showcase.populate_showcase(scenario, app)
    cookies = {"admin": open_session(scenario, "admin"), "auditor": open_session(scenario, "auditor")}
    with served(app, port):
        yield Showcase(
            f"http://localhost:{port}",
            action,
            cookies | {"operator": open_session(scenario, "operator", BIRS)},
        )
    scenario.database.close()


def violations(page: Page, only: str | None = None) -> list[str]:
    """Return axe-core's accessibility violations, for all rules or for the rule `only`."""
    # Evaluate axe directly, because the page's CSP would block a script tag.
    if not page.evaluate("'axe' in window"):
        page.evaluate((MODULES_FOLDER / "axe-core" / "axe.min.js").read_text() + ";0")
    options = {"resultTypes": ["violations"], "preload": False} | ({"runOnly": [only]} if only else {})
    found = page.evaluate("options => axe.run(options).then(result => result.violations)", options)
    return [
        f"{each['id']}: {node['html'][:160]} {node['failureSummary']}"
        for each in found
        for node in each["nodes"]
    ]
