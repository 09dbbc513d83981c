"""`python -m tests.browser.pictures`: run `collegium demo`, and save the pictures for the docs.

Options other than `--pictures` and `--out` go to the demo, as in `--profile tiny` or `--private`.
"""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from playwright.sync_api import Page, expect

from collegium.common.machine.api.app import create_app
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import Scope, TokenRequest
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.layout import RunLayout
from tests.browser.actions import follow, press
from tests.browser.chromium import Tabs, running_chromium, served
from tests.hostile.target import Target, read_until, wait_for_hub
from tests.support.paths import REPOSITORY
from tier_local.hospital.api import API

COLLEGIUM = Path(sys.executable).with_name("collegium")
VIEWPORT = {"width": 1440, "height": 960}


def take_pictures(folder: Path, run: Path, demo_options: list[str]) -> None:
    """Save the overview while the last round trains, and the other pages once the demo has finished."""
    folder.mkdir(parents=True, exist_ok=True)
    command = [COLLEGIUM, "demo", "--keep", "--out", run, *demo_options]
    with (
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as demo,
        ThreadPoolExecutor(1) as reader,
    ):
        try:
            assert demo.stdout is not None
            target = wait_for_hub(RunLayout(run.resolve()), demo.stdout)
            output = reader.submit(read_until, demo.stdout, "Ctrl-C")
            with target.admin() as api:
                while not is_last_round_open(api.get("/v1/tasks").raise_for_status().json()["items"]):
                    assert not output.done(), output.result()
                    time.sleep(1)
            visit(target, lambda page: save_overview(page, folder))
            sys.stdout.write(output.result())
            visit(target, lambda page: save_results(page, folder))
            save_review(target.layout, folder)
        finally:
            demo.terminate()


def is_last_round_open(tasks: list[dict[str, Any]]) -> bool:
    return any(each["open_round"] and each["rounds_played"] + 1 == each["terms"]["rounds"] for each in tasks)


def visit(target: Target, browse: Callable[[Page], None]) -> None:
    """Sign in as the admin, in a browser that runs only meanwhile, so that it does not slow the demo down."""
    options = ["--url", target.hub_url, "--token-file", str(target.layout.tokens / "admin"), "--json"]
    link = subprocess.check_output([COLLEGIUM, "admin", "dashboard-link", *options])
    with running_chromium() as browser:
        tabs = Tabs(browser)
        page = tabs.open(target.hub_url, viewport=VIEWPORT, device_scale_factor=2)
        page.goto(json.loads(link)["data"]["url"])
        press(page, "Sign in")
        expect(page.locator("#map")).to_be_visible()
        browse(page)
        tabs.close()


def save_overview(page: Page, folder: Path) -> None:
    expect(page.locator("[data-hospital][data-activity=training]").first).to_be_visible()
    board = page.locator(".board").first.bounding_box()
    assert board is not None
    page.set_viewport_size({"width": VIEWPORT["width"], "height": int(board["y"] + board["height"])})
    save(page, folder / "overview.png")


def save_results(page: Page, folder: Path) -> None:
    follow(page, "Model card")
    # Tall enough for the command that uses the model.
    page.set_viewport_size(VIEWPORT | {"height": 1100})
    save(page, folder / "model.png")
    page.set_viewport_size(VIEWPORT)
    page.goto("/ledger")
    save(page, folder / "ledger.png")


def save_review(layout: RunLayout, folder: Path) -> None:
    """Save the task's review in the console of the first hospital."""
    file = min(layout.folder.glob("networks/*/*/hospital.toml"))
    token = ApiStore(file).create_token(TokenRequest(name="data-protection", scope=Scope.REVIEW))
    with served(create_app(API, file), port := reserve_port()), running_chromium() as browser:
        tabs = Tabs(browser)
        (page := tabs.open(f"http://localhost:{port}", viewport=VIEWPORT, device_scale_factor=2)).goto("/")
        page.get_by_label("API token").fill(token.secret)
        page.get_by_role("button", name="Sign in", exact=True).click()
        page.locator("main table a").first.click()
        expect(page.get_by_text("What leaves, and to whom")).to_be_visible()
        save(page, folder / "review.png")
        tabs.close()


def save(page: Page, file: Path) -> None:
    expect(page.locator("[data-live=opening]")).to_have_count(0)
    page.screenshot(path=file, animations="disabled")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument(
        "--pictures", type=Path, default=REPOSITORY / "docs/pictures", help="where to save them"
    )
    parser.add_argument("--out", type=Path, default=Path("var/pictures-demo"), help="the demo's folder")
    known, others = parser.parse_known_args()
    take_pictures(known.pictures, known.out, others)
