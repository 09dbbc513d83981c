"""A sign-in link in Chromium: the confirmation page, and the passkey that is registered through it."""

from pathlib import Path

from playwright.sync_api import expect

from deploy.consortium.deployed.ports import reserve_port
from orchestrator.options import AppOptions
from tests.browser.actions import expect_text, press
from tests.browser.chromium import Tabs, served, violations
from tests.support.dashboard_scenario import message
from tests.support.orchestrator_double_rig import NO_LIMITS, Rig
from tests.support.orchestrator_rig import NETWORKS


def test_a_confirmed_link_gives_a_passkey_that_ends_with_the_links_creator(
    tabs: Tabs, tmp_path: Path
) -> None:
    port = reserve_port()
    url = f"http://localhost:{port}"
    rig = Rig(tmp_path, options=AppOptions(limits=NO_LIMITS, public_url=url))
    rig.admit_networks()
    user = rig.post("/v1/users", {"name": "Ada", "role": "operator", "node": NETWORKS[0].address})["user"]
    link = rig.post(f"/v1/users/{user}/links", {})["url"]
    with served(rig.app, port):
        page = tabs.open(url)
        authenticator = page.context.new_cdp_session(page)
        authenticator.send("WebAuthn.enable")
        able = dict.fromkeys(("hasResidentKey", "hasUserVerification", "isUserVerified"), True)
        options = {"protocol": "ctap2", "transport": "internal", **able}
        authenticator.send("WebAuthn.addVirtualAuthenticator", {"options": options})
        page.goto(link)
        expect_text(page, NETWORKS[0].name)
        assert page.context.cookies() == []
        assert violations(page) == []
        press(page, "Sign in")
        press(page, "Add passkey")
        expect_text(page, message("summary-account-passkeys", n=1))
        press(page, "Sign out")
        press(page, "Sign in with a passkey")
        expect(page.get_by_role("heading", level=1)).not_to_contain_text("Sign in")

        # An open page reloads itself when its session ends, which would abort the next navigation.
        page.wait_for_load_state()
        page.goto("about:blank")
        assert rig.admin.delete("/v1/tokens/current").status_code == 204
        page.goto("/account")
        expect(page).to_have_url(f"{url}/login")
        assert rig.auditor.get("/v1/users").json()["items"][0]["passkeys"] == []
    rig.close()
