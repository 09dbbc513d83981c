"""User actions for browser tests."""

import re
from collections.abc import Iterable
from pathlib import Path

from playwright.sync_api import Page, expect
from typer.testing import CliRunner

from collegium.cli.main import app as collegium


def press(page: Page, button: str) -> None:
    """Press a button with the keyboard, so that the tests also cover keyboard access."""
    page.get_by_role("button", name=button, exact=True).press("Enter")


def follow(page: Page, *links: str) -> None:
    for link in links:
        with page.expect_navigation():
            page.get_by_role("link", name=link, exact=True).first.press("Enter")


def expect_text(page: Page, text: str) -> None:
    expect(page.get_by_role("main")).to_contain_text(text)


def download_file(page: Page, link: str | re.Pattern[str], folder: Path) -> Path:
    with page.expect_download() as download:
        page.get_by_role("link", name=link).press("Enter")
    download.value.save_as(file := folder / download.value.suggested_filename)
    return file


def fill(page: Page, **fields: str) -> None:
    for name, text in fields.items():
        page.locator(f"#{name}").fill(text)


def sign_and_submit(page: Page, key_files: Iterable[Path], deployment: Path, folder: Path) -> None:
    """Download the page's governance action, sign it with each key, and submit the signed file."""
    page.get_by_text("Sign with a key file instead").press("Enter")
    file = download_file(page, "Download action file", folder)
    for key_file in key_files:
        options = ("--key-file", str(key_file), "--deployment", str(deployment), "--yes")
        done = CliRunner().invoke(collegium, ["council", "sign", str(file), *options])
        assert done.exit_code == 0, done.output
    follow(page, "Submit signatures")
    page.get_by_label("Signed file").set_input_files(file)
    expect(page.get_by_label("Or paste its contents")).to_have_value(re.compile("signatures"))
    press(page, "Submit")
