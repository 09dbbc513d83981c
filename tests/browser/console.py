"""A hospital's console in a browser tab, as its staff use it."""

import re
import zipfile
from dataclasses import dataclass

from playwright.sync_api import Page, expect

from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import Scope, TokenRequest
from contracts.task import TaskSpec
from tests.browser.chromium import NARROW, WIDE, violations
from tests.support.kind_tasks import Site
from tier_local.site.policy.approval import store_offered_task

JOB_TIMEOUT_MS = 300_000


@dataclass
class Console:
    site: Site
    page: Page

    def sign_in(self, scope: Scope, name: str = "staff") -> None:
        token = ApiStore(self.site.hospital.file).create_token(TokenRequest(name=name, scope=scope))
        self.page.get_by_label("API token").fill(token.secret)
        self.press("Sign in")
        expect(self.page.locator("h1")).to_have_text("Inbox")

    def offer(self, spec: TaskSpec) -> str:
        store_offered_task(self.site.home / "state", spec)
        return spec.digest

    def press(self, name: str) -> None:
        self.page.get_by_role("button", name=name, exact=True).click()

    def visit(self, name: str) -> None:
        self.page.get_by_role("link", name=name, exact=True).click()
        expect(self.page.locator("h1")).to_contain_text(name)

    def unfold(self, title: str) -> None:
        self.page.locator("summary", has_text=title).click()

    def count_printed_pages(self) -> int:
        return len(re.findall(rb"/Type\s*/Page\b", self.page.pdf(format="A4")))

    def read_printout(self) -> str:
        self.page.evaluate("dispatchEvent(new Event('beforeprint'))")
        self.page.emulate_media(media="print")
        text = self.page.locator("main").inner_text()
        self.page.emulate_media(media="null")
        self.page.evaluate("dispatchEvent(new Event('afterprint'))")
        return text

    def upload(self, name: str, text: str) -> None:
        """Choose a file on the page for records, and have it checked."""
        file = {"name": name, "mimeType": "text/csv", "buffer": text.encode()}
        self.page.get_by_label("Records", exact=True).set_input_files(file)
        self.check_file()

    def check_file(self) -> None:
        self.press("Check the file")
        self.await_job("Result of the check")
        assert not re.search(r"--[a-z]|mapping|/tmp|/upload", self.page.locator("main").inner_text())

    def download(self, button: str) -> tuple[str, zipfile.ZipFile]:
        """Press a button, and return the name and the contents of the archive that the browser saves."""
        with self.page.expect_download(timeout=JOB_TIMEOUT_MS) as started:
            self.press(button)
        return started.value.suggested_filename, zipfile.ZipFile(started.value.path())

    def await_job(self, text: str) -> None:
        expect(self.page.locator("main")).to_contain_text(text, timeout=JOB_TIMEOUT_MS)

    def check(self, *texts: str) -> None:
        """Assert that the page has these texts and no patient, and is accessible in both layouts."""
        for text in texts:
            expect(self.page.locator("main")).to_contain_text(text)
        assert not any(each in self.page.content() for each in ("P1-", "undefined", "NaN", "[object"))
        for viewport, scheme in ((NARROW, "dark"), (WIDE, "light")):
            self.page.set_viewport_size(viewport)
            self.page.emulate_media(color_scheme=scheme)
            expect(self.page.locator("html")).to_have_attribute("data-bs-theme", scheme)
            assert violations(self.page) == []
            assert self.page.evaluate("document.documentElement.scrollWidth <= innerWidth")
