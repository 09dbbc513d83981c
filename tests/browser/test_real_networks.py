"""The dashboard during `make demo` with its tiny task, whose networks train and score on NVFlare.

A visitor follows the link that the demo prints. Then an admin drafts a task, which is trained.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from contracts.digests import file_digest
from deploy.consortium.deployed.council import MEMBERS, THRESHOLD
from deploy.consortium.deployed.services import hub_environment
from deploy.consortium.layout import RunLayout
from deploy.demo.cli import approve_at_all_hospitals
from deploy.demo.profile import NETWORK_NAMES
from tests.browser.actions import download_file, expect_text, fill, follow, press, sign_and_submit
from tests.browser.chromium import Tabs, violations
from tests.hostile.target import Target, read_until, running_demo, wait_for_hub
from tests.support.dashboard_scenario import message

ROUND_MS = 900_000

pytestmark = pytest.mark.timeout(1_800)


@dataclass
class Run:
    copy: Target
    output: Iterator[bytes]

    def attempt(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [Path(sys.executable).with_name("collegium"), *arguments],
            env=os.environ | hub_environment(self.copy.layout),
            capture_output=True,
            text=True,
            check=False,
        )

    def collegium(self, *arguments: str | Path) -> str:
        done = self.attempt(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    folder = tmp_path_factory.mktemp("real")
    with running_demo(folder, "--keep") as demo:
        assert demo.stdout is not None
        yield Run(wait_for_hub(RunLayout(folder / "run"), demo.stdout), demo.stdout)


def wait_for_text(page: Page, text: str) -> None:
    """Wait up to one round for the text to appear through live updates."""
    expect(page.get_by_role("main")).to_contain_text(text, timeout=ROUND_MS)


def test_a_visitor_follows_the_one_link_and_is_told_what_goes_on(run: Run, tabs: Tabs) -> None:
    (link,) = re.findall(r"Dashboard: (\S+)", run.copy.output)
    page = tabs.open(run.copy.hub_url)
    page.goto(link)
    press(page, "Sign in")
    wait_for_text(page, message("summary-training", n=4))
    expect_text(page, "Tells a label from the last letter of a text")
    wait_for_text(page, message("event-round-closed-final", round=1))
    read_until(run.output, "Ctrl-C")
    expect_text(page, message("summary-no-waits"))
    follow(page, "last-letter")
    expect(page.locator("[data-summary=summary-quality]")).to_be_visible()
    follow(page, "Round 1")
    expect(page.locator("[data-summary=summary-round-proposals]")).to_be_visible()
    follow(page, "Networks", NETWORK_NAMES[0])
    expect_text(page, "hospital-2")
    assert violations(page) == []


def test_a_task_that_was_drafted_in_the_dashboard_is_trained_and_exported(
    run: Run, tabs: Tabs, tmp_path: Path
) -> None:
    layout, admin = run.copy.layout, tabs.open(run.copy.hub_url)
    link = run.collegium("admin", "dashboard-link", "--token-file", layout.tokens / "admin", "--json")
    admin.goto(json.loads(link)["data"]["url"])
    press(admin, "Sign in")
    follow(admin, "Tasks", "New task")
    fill(admin, name="by-hand", purpose="The same, drafted in a form.")
    admin.get_by_text("Advanced settings").click()
    fill(admin, rounds="1", proposers="2", voters="3", min_seats="4")
    press(admin, "Submit to council")
    keys = [layout.council_key(member) for member in MEMBERS[:THRESHOLD]]
    sign_and_submit(admin, keys, layout.deployment, tmp_path)
    expect_text(admin, message("summary-action-executed"))
    follow(admin, "View task")
    with run.copy.admin() as api:
        approve_at_all_hospitals(layout, api.get("/v1/tasks/2").json()["terms"]["spec_digest"])
    for network in NETWORK_NAMES:
        settings = layout.node_settings(network)
        run.collegium("node", "approve", "--yes", "--no-doctor", "--config", settings, "--task", "2")
    wait_for_text(admin, message("summary-task-finished", total=1))

    follow(admin, "Models", "by-hand, round 1")
    with run.copy.admin() as api:
        final = api.get("/v1/tasks/2/rounds/1").json()
    assert file_digest(download_file(admin, re.compile("^Weights"), tmp_path)) == final["aggregate_digest"]
    follow(admin, "by-hand")

    def verify_new_bundle() -> subprocess.CompletedProcess[str]:
        return run.attempt(
            *("verify", "--bundle", download_file(admin, "Evidence bundle", tmp_path), "--task", "2"),
            *("--signers", layout.pinned_council, "--deployment", layout.deployment),
            *("--rpc-url", re.findall(r'rpc_url = "(.+)"', layout.hub_settings.read_text())[0]),
        )

    # The running hub may anchor newer audit rows after the download, which outdates the bundle.
    if (done := verify_new_bundle()).returncode == 3 and "newer than the bundle" in done.stdout:
        done = verify_new_bundle()
    assert done.returncode == 0, done.stdout + done.stderr
