"""A hospital's console in Chromium, on a real site's files."""

import re
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import get_args

import pytest
from playwright.sync_api import Page, expect

from collegium.common.machine.api.app import create_app
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import Scope, TokenRequest
from collegium.common.system.files import write_private
from contracts.api.lifecycle import Offer, OfferList, Wait, WaitCause
from contracts.task import TaskSpec
from deploy.consortium.deployed.ports import reserve_port
from tests.browser.chromium import NARROW, WIDE, Tabs, served, violations
from tests.oidc.provider import CLIENT_SECRET, running_provider
from tests.support.kind_data import make_table
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.local_world import make_world
from tests.support.node_settings import set_settings
from tests.support.protocol_examples import TERMS
from tests.support.replies import decode_success
from tests.support.task_specs import build_final_model, changed
from tier_local.hospital.api import API
from tier_local.hospital.own_models import personalize
from tier_local.hospital.review import review_task
from tier_local.site.offers import Inbox
from tier_local.site.policy.approval import store_offered_task

pytestmark = pytest.mark.usefixtures("no_memory_limit")
PURPOSE, MARKUP = "Predict sepsis on admission.", "<img src=x onerror=alert(1)>"
JOB_TIMEOUT_MS = 300_000


@dataclass
class Console:
    site: Site
    page: Page

    def sign_in(self, scope: Scope) -> None:
        token = ApiStore(self.site.hospital.file).create_token(TokenRequest(name="staff", scope=scope))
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
        self.page.emulate_media(media="print")
        text = self.page.locator("main").inner_text()
        self.page.emulate_media(media="null")
        return text

    def download(self, button: str) -> list[str]:
        """Press a button, and return the names in the archive that the browser saves."""
        with self.page.expect_download(timeout=JOB_TIMEOUT_MS) as started:
            self.press(button)
        return zipfile.ZipFile(started.value.path()).namelist()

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


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    folder = tmp_path_factory.mktemp("task")
    return DraftedTask(folder, "tabular-classification", make_table(400, 1), ["--epsilon=8"])


@pytest.fixture
def console(tabs: Tabs, task: DraftedTask, tmp_path: Path) -> Iterator[Console]:
    (site := Site(tmp_path / "site")).join(task, "stays")
    with served(create_app(API, site.hospital.file), port := reserve_port()):
        (page := tabs.open(f"http://localhost:{port}")).goto("/")
        yield Console(site, page)


def test_a_reviewer_approves_and_refuses(console: Console, task: DraftedTask) -> None:
    page, hospital = console.page, console.site.hospital
    digest = console.offer(changed(task.spec, name="sepsis", purpose=PURPOSE))
    console.offer(changed(task.spec, name="no-noise", privacy=None, purpose=MARKUP))
    page.get_by_label("API token").fill("wrong")
    console.press("Sign in")
    console.check("unknown")
    assert page.evaluate("sessionStorage.length") == 0
    console.sign_in(Scope.REVIEW)
    console.check("sepsis")
    console.visit("sepsis")
    console.check(PURPOSE, "aurora", "lactate", "ε = 8", "share_status")
    assert "Expires" not in console.read_printout()
    summary = review_task(hospital, hospital.find_offer(digest)).summary
    expect(page.locator("main dd:visible")).to_have_text(list(summary.values()))
    assert console.count_printed_pages() <= 2

    expect(page.get_by_label("Data set")).to_have_value("sepsis")
    page.get_by_label("Data set").select_option("stays")
    console.unfold("More options")
    page.get_by_label("Rounds").fill("3")
    for use in page.locator("[name=use]").all():
        use.uncheck()
    console.press("Review the approval")
    expect(page.get_by_role("alert")).to_be_visible()
    page.get_by_label("Statistics").check()
    console.press("Review the approval")
    console.check("Expires", "400 records")
    assert "Expires" in console.read_printout()
    assert console.count_printed_pages() <= 2
    assert not hospital.read_policy().approves(digest)
    console.press("Approve")
    console.await_job("Change the decision")
    expect(page.locator("h1 .tag")).to_have_text("Approved")
    grant = hospital.read_policy().grants[digest]
    assert (grant.dataset, grant.uses, grant.rounds, grant.outside_weights) == (
        "stays",
        ("statistics",),
        3,
        (),
    )
    console.press("Refuse")
    console.press("Refuse the task")
    expect(page.locator("h1 .tag")).to_have_text("Refused")
    assert not hospital.read_policy().approves(digest)

    console.visit("Inbox")
    console.visit("no-noise")
    console.press("Review the approval")
    console.check("cannot be approved", "Warnings", MARKUP)
    expect(page.locator("main img")).to_have_count(0)
    expect(page.get_by_role("button", name=re.compile("Approve|Waive"))).to_have_count(0)
    for name in ("Data sets", "Budget and egress", "Status and pause"):
        console.visit(name)
        expect(page.locator("main button")).to_have_count(0)
    console.press("Sign out")
    page.reload()
    expect(page.get_by_label("API token")).to_be_visible()


def test_a_reviewer_chooses_whom_to_rely_on(console: Console, task: DraftedTask) -> None:
    hospital, training = console.site.hospital, task.spec.training.model_dump() | {"gradient_averaging": True}
    hospital.change_policy({"peers": {"east": "1" * 64, "south": "2" * 64}}, None)
    digest = console.offer(changed(task.spec, name="shared", training=training))
    console.sign_in(Scope.REVIEW)
    console.visit("shared")
    console.page.get_by_label("Data set").select_option("stays")
    console.page.get_by_label("south").check()
    console.check("east")
    console.press("Review the approval")
    console.check("Noise", "south")
    console.press("Approve")
    console.await_job("Change the decision")
    assert hospital.read_policy().grants[digest].relies_on == ("south",)


def test_every_cause_of_a_wait_is_shown(console: Console, task: DraftedTask) -> None:
    waits = tuple(
        Wait(party="network", name=f"n{number}", cause=cause, since_unix_s=1_800_000_000)
        for number, cause in enumerate(get_args(WaitCause))
    )
    running = Offer(spec_digest=task.spec.digest, task=1, round=2, waits=waits)
    template = Offer(spec_digest=console.offer(changed(task.spec, name="counts")), task=None)
    Inbox(console.site.hospital.settings.site_file()).update(OfferList(offers=(running, template)))
    console.sign_in(Scope.REVIEW)
    console.check("In round 2", *(each.describe().removeprefix("network ") for each in waits))
    console.visit("counts")
    assert [each.is_checked() for each in console.page.locator("[name=use]").all()] == [
        False,
        False,
        True,
        False,
    ]


def test_an_operator_sees_what_happened_and_pauses(console: Console, task: DraftedTask) -> None:
    hospital = console.site.hospital
    decode_success(console.site.request(task, "train"))
    decode_success(console.site.deliver(task.spec, task.initial))
    result = personalize(hospital, task.spec, task.initial, task.spec.initial_adapter_digest, 1, print)
    console.sign_in(Scope.OPERATE)
    console.visit("Data sets")
    console.check("400", "lactate")
    console.visit("Budget and egress")
    console.check(f"{hospital.read_privacy_budget().tasks[0].epsilon:.2f} of 8", "adapter")
    expect(console.page.locator("tbody th").last).to_have_text("1")
    console.visit("Results")
    console.check(task.spec.initial_adapter_digest, f"{result.models['personalized']['loss_nats']:.3f}")
    expect(console.page.locator(".comparison circle")).to_have_count(len(result.models))
    expect(console.page.locator("main button")).to_have_count(0)
    console.visit("Status and pause")
    console.check("Disk", "Memory", f"{hospital.read_privacy_budget().total.epsilon:.2f} of 20")
    console.press("Pause the site")
    console.check("Resume the site")
    assert "paused" in hospital.read_status().problems
    console.press("Resume the site")
    expect(console.page.get_by_role("button", name="Pause the site")).to_be_visible()
    assert "paused" not in hospital.read_status().problems


def test_a_single_hospital_takes_a_lora_task_from_offer_to_download(console: Console, tmp_path: Path) -> None:
    page, hospital, world = console.page, console.site.hospital, make_world(tmp_path, records=200)
    (imports := console.site.home / "import").mkdir()
    (tmp_path / "random-llama").rename(imports / "random-llama")
    digest = console.offer(spec := changed(world.spec, name="letters", purpose="Sort referral letters."))
    offer = Offer(spec_digest=digest, task=1, terms=TERMS)
    Inbox(hospital.settings.site_file()).update(OfferList(offers=(offer,)))
    console.sign_in(Scope.POLICY)
    console.visit("letters")
    console.check("random-llama", "consortium's terms")
    page.get_by_label("base model's publisher").check()
    console.press("Review the approval")
    console.press("Waive differential privacy")
    expect(page.get_by_role("button", name="Approve", exact=True)).to_be_visible()
    assert "consortium's terms" in console.read_printout()
    assert console.count_printed_pages() <= 2
    console.press("Approve")
    console.await_job("Next step")
    page.get_by_label("Records", exact=True).set_input_files(world.hospital(1) / "train.jsonl")
    console.press("Upload the records")
    console.await_job("200 records are registered")
    console.press("Done")
    expect(page.locator("h1 .tag")).to_have_text("Ready")
    assert hospital.read_policy().grants[digest].dataset == "letters"
    assert console.count_printed_pages() <= 2

    decode_success(console.site.deliver(spec, build_final_model(spec)))
    console.visit("Results")
    assert "adapter_model.safetensors" in console.download("Download the shared model")
    console.press("Compare with training alone")
    console.await_job("Trained here alone")
    console.check("Shared model")
    assert "adapter_model.safetensors" in console.download("Download the personalized model")
    log = ApiStore(hospital.file).list_events(None, 99).items
    assert sum(each.operation.startswith("download") and each.outcome == "done" for each in log) == 2


def test_staff_sign_in_at_their_provider(console: Console, task: DraftedTask) -> None:
    page, file, url = console.page, console.site.hospital.file, console.page.url
    write_private(file.parent / "api/oidc.secret", CLIENT_SECRET)
    # The provider's own pages ask for a font from the internet.
    page.route("https://**", lambda route: route.abort())
    with running_provider(url, "") as issuer:
        oidc = {"issuer": issuer, "console_url": url, "roles": {"staff": "review"}}
        set_settings(file, api={"port": 8110}, oidc=oidc)
        page.goto("/?code=planted&state=planted")
        expect(page.get_by_role("alert")).to_be_visible()
        page.goto(f"/#/tasks/{task.spec.digest}")
        console.check("hospital account")
        console.press("Sign in with your hospital account")
        page.locator("[name=login]").fill("carl")
        page.locator("[name=password]").fill("any")
        console.press("Sign-in")
        console.press("Continue")
        console.press("Refuse")
    assert page.url == f"{url}#/tasks/{task.spec.digest}"
    console.press("Refuse the task")
    expect(page.locator("h1 .tag")).to_have_text("Refused")
    store = ApiStore(file)
    assert "(carl)" in store.list_events(None, 99).items[-1].principal
    console.press("Sign out")
    expect(page.get_by_label("API token")).to_be_visible()
    assert (store.list_tokens(), page.evaluate("sessionStorage.length")) == ([], 0)


def test_a_wide_table_prints_on_two_pages(console: Console, task: DraftedTask) -> None:
    column = {"type": "number", "unit": "mmol/L", "description": "The first value after admission"}
    console.sign_in(Scope.REVIEW)
    for width in (30, 100):
        names = [f"laboratory_value_{number}" for number in range(width)]
        data = task.spec.data.model_dump(mode="json") | {"inputs": names, "subgroups": {}}
        data["dictionary"] = dict.fromkeys(names, column)
        spec = changed(task.spec, name=f"wide-{width}", data=data, privacy=None)
        console.page.goto(f"/#/tasks/{console.offer(spec)}")
        expect(console.page.locator("h1")).to_contain_text(spec.name)
        assert console.count_printed_pages() == 2
