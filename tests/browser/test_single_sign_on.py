"""Signing in at an organisation's provider, under a browser's rules for cookies and policies."""

from pathlib import Path

from playwright.sync_api import Page

from deploy.consortium.deployed.ports import reserve_port
from tests.browser.actions import expect_text, follow, press
from tests.browser.chromium import Tabs, served
from tests.oidc.provider import ROLES, provider_at, running_provider
from tests.support.dashboard_scenario import Scenario, create_test_app, message


def sign_in(page: Page, name: str) -> None:
    # The provider's own pages ask for a font from the internet.
    page.route("https://**", lambda route: route.abort())
    page.goto("/tasks")
    press(page, "Sign in with SSO")
    page.locator("[name=login]").fill(name)
    page.locator("[name=password]").fill("any")
    press(page, "Sign-in")
    press(page, "Continue")


def test_the_groups_of_a_person_say_what_they_may(tabs: Tabs, tmp_path: Path) -> None:
    scenario, port = Scenario(tmp_path), reserve_port()
    # Another site than the provider's 127.0.0.1, as in real life.
    url = f"http://localhost:{port}"
    with running_provider(url) as issuer:
        app = create_test_app(scenario, public_url=url, identity_provider=provider_at(issuer), roles=ROLES)
        with served(app, port):
            sign_in(admin := tabs.open(url), "ada")
            expect_text(admin, message("summary-tasks-none"))
            follow(admin, "Settings")
            expect_text(admin, "ada")
            press(admin, "Sign out")
            expect_text(admin, "Sign in with SSO")

            sign_in(unauthorized := tabs.open(url), "carl")
            expect_text(unauthorized, "no role")
            assert unauthorized.request.get("/tasks").status == 401
    scenario.database.close()
