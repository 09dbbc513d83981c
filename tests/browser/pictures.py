"""`python -m tests.browser.pictures`: save a screenshot of every showcase page to `docs/pictures`."""

import sys
import tempfile
from pathlib import Path

from playwright.sync_api import expect

from tests.browser.chromium import NARROW, Tabs, running_chromium, showcase
from tests.support.dashboard_showcase import PAGES
from tests.support.paths import REPOSITORY

FOLDER = REPOSITORY / "docs/pictures"
VARIANTS = {
    "": {},
    "-390": {"viewport": NARROW},
    "-dark": {"color_scheme": "dark"},
    "-de": {"locale": "de-DE"},
}
IN_ALL_VARIANTS = ("overview", "round")


def take_screenshots(folder: Path, *, is_complete: bool) -> None:
    """Save screenshots to `folder`. With `is_complete`, take every page in every variant, for review."""
    folder.mkdir(parents=True, exist_ok=True)
    with (
        tempfile.TemporaryDirectory() as scratch,
        showcase(Path(scratch)) as hub,
        running_chromium() as browser,
    ):
        tabs = Tabs(browser)
        for ending, options in VARIANTS.items():
            page = tabs.open(hub.url, **options)
            for shown in (
                each for each in PAGES if is_complete or not ending or each.name in IN_ALL_VARIANTS
            ):
                hub.show(page, shown)
                expect(page.locator("[data-live=opening]")).to_have_count(0)
                page.screenshot(path=folder / f"{shown.name}{ending}.png", full_page=True)
            page.goto("about:blank")
        tabs.close()


if __name__ == "__main__":
    if sys.argv[1:]:
        take_screenshots(Path(sys.argv[1]), is_complete=True)
    else:
        for old in FOLDER.glob("*.png"):
            old.unlink()
        take_screenshots(FOLDER, is_complete=False)
