"""A hospital's console in Chromium, on a real site's files."""

import json
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import get_args

import pytest
from playwright.sync_api import expect

from collegium.common.machine.api.app import create_app
from collegium.common.machine.api.store import ApiStore
from collegium.common.machine.api.tokens import Scope
from collegium.common.system.files import write_private
from contracts.api.lifecycle import Offer, OfferList, Wait, WaitCause
from contracts.digests import sha256_digest
from deploy.consortium.deployed.ports import reserve_port
from tests.browser.chromium import NARROW, Tabs, served
from tests.browser.console import Console
from tests.oidc.provider import CLIENT_SECRET, running_provider
from tests.support.kind_data import make_table
from tests.support.kind_tasks import DraftedTask, Site
from tests.support.local_world import make_world
from tests.support.node_settings import set_settings
from tests.support.operator_api import run_jobs_in_threads
from tests.support.protocol_examples import TERMS
from tests.support.replies import decode_success
from tests.support.task_specs import build_final_model, changed
from tier_local.hospital.api import API
from tier_local.hospital.own_models import personalize
from tier_local.hospital.review import review_task
from tier_local.learning.data.records import hash_record_files
from tier_local.site.offers import Inbox
from tier_local.site.policy.approval import approve_task

pytestmark = pytest.mark.usefixtures("no_memory_limit")
PURPOSE, MARKUP = "Predict sepsis on admission.", "<img src=x onerror=alert(1)>"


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
    console.check(f"{hospital.read_privacy_budget().tasks[0].epsilon:.2f} of 8", "adapter", "epsilon")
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
    console.visit("Inbox")
    assert str(console.site.home) not in console.page.content()
    console.page.get_by_role("link", name="Resume the site").click()
    console.press("Resume the site")
    expect(console.page.get_by_role("button", name="Pause the site")).to_be_visible()
    assert "paused" not in hospital.read_status().problems


def test_a_single_hospital_takes_a_lora_task_from_offer_to_download(
    console: Console, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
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
    console.press("Waive differential privacy and approve")
    console.await_job("Next step")
    page.get_by_role("link", name="Upload the records").click()
    console.upload("letters.jsonl", (world.hospital(1) / "train.jsonl").read_text())
    console.press("Register the records")
    console.await_job("200 records are registered")
    page.get_by_role("link", name="Done").click()
    expect(page.locator("h1 .tag")).to_have_text("Ready")
    assert hospital.read_policy().grants[digest].dataset == "letters"
    disclosure = hospital.get_protection("letters").describe_waiver().disclosure[0]
    printout = console.read_printout()
    for text in (
        "north",
        "(staff)",
        time.strftime("%Y-%m-%d", time.gmtime()),
        digest,
        disclosure,
        *TERMS.describe(),
    ):
        assert text in printout

    run_jobs_in_threads(monkeypatch)
    decode_success(console.site.deliver(spec, build_final_model(spec)))
    console.visit("Results")
    console.press("Download the consortium's model")
    console.check("Enter the model's digest")
    page.get_by_label("digest on the hub's dashboard").fill(spec.initial_adapter_digest[2:])
    console.press("Compare with training alone")
    console.check("ask your network")
    page.get_by_label("digest on the hub's dashboard").fill(sha256_digest(build_final_model(spec))[2:])
    name, delivered = console.download("Download the consortium's model")
    console.press("Compare with training alone")
    console.await_job("Trained here alone")
    console.check("Shared model")
    console.visit("letters")
    console.press("Refuse")
    console.press("Refuse the task")
    expect(page.locator("h1 .tag")).to_have_text("Refused")
    console.visit("Results")
    own_name, own = console.download("Download your adjusted model")
    assert (name, own_name) == ("letters-consortium.zip", "letters-north-shared.zip")
    assert "adapter_model.safetensors" in own.namelist()
    page.get_by_label("Trust my network instead").check()
    again = console.download("Download the consortium's model")[1]
    assert again.read("README.md") == delivered.read("README.md") != own.read("README.md")
    console.press("Delete the models")
    console.press("Delete the models of letters")
    console.check("A model appears here")
    log = ApiStore(hospital.file).list_events(None, 99).items
    assert sum(each.operation.startswith("download") and each.outcome == "done" for each in log) == 3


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


def test_the_print_has_every_column_of_a_wide_table(console: Console, task: DraftedTask) -> None:
    column = {"type": "number", "unit": "mmol/L", "description": "The first value after admission"}
    console.sign_in(Scope.REVIEW)
    names = [f"laboratory_value_{number}" for number in range(100)]
    data = task.spec.data.model_dump(mode="json") | {"inputs": names, "subgroups": {}}
    data["dictionary"] = dict.fromkeys(names, column)
    console.page.goto(f"/#/tasks/{console.offer(changed(task.spec, name='wide', data=data, privacy=None))}")
    expect(console.page.locator("h1")).to_contain_text("wide")
    assert console.read_printout().count(column["description"]) == len(names)


def write_german_export(rows):
    """Return a table as a German spreadsheet saves it, with the age in months."""
    lines = ["Patient_ID;Alter;lactate;ward;label"]
    for row in rows:
        cells = [row["patient_id"], round(12 * row["age"]), row["lactate"] or "", row["ward"]]
        label = {"yes": "ja", "no": "nein"}.get(row["label"], row["label"])
        lines.append(";".join(map(str, [*cells, label])).replace(".", ","))
    return "\n".join(lines)


def test_an_upload_is_checked_mapped_and_replaced(console, task, monkeypatch):
    run_jobs_in_threads(monkeypatch)
    page, folder = console.page, console.site.home / "records/stays"
    rows, before = make_table(300, 1), hash_record_files(folder)
    console.sign_in(Scope.POLICY)
    console.visit("Data sets")
    page.get_by_role("link", name="Replace the records").click()
    console.upload("Export März.csv", write_german_export([*rows, rows[0] | {"label": "offen"}]))
    expect(page.get_by_role("alert")).to_contain_text("Export März.csv")

    console.unfold("Columns, labels and units")
    page.get_by_label("age", exact=True).fill("Alter")
    console.check_file()
    expect(page.get_by_role("alert")).to_contain_text("Translations")
    settings = {
        name: page.get_by_role("group", name=f"Column {name}") for name in ("age", "lactate", "label")
    }
    for group in settings.values():
        group.locator("summary").click()
    settings["age"].get_by_label("Factor").fill(str(1 / 12))
    settings["lactate"].get_by_label("Decimal mark").select_option(",")
    settings["label"].get_by_label("Translations").fill("ja = yes\nnein = no")
    console.check_file()
    console.check("300 of 301", "age: Alter", "yes: 120", "line 302")
    assert hash_record_files(folder) == before
    console.press("Replace the records")
    console.await_job("300 records are registered")
    stored = [each.fields for each in console.site.hospital.open_records(folder).read_all()]
    assert sorted(each["age"] for each in stored) == pytest.approx(
        sorted(each["age"] for each in rows), abs=0.05
    )

    console.visit("Data sets")
    console.unfold("The check of Export März.csv")
    expect(page.get_by_text("line 302")).to_be_visible()


def test_an_extract_of_five_rows_is_not_registered(console, task, monkeypatch):
    run_jobs_in_threads(monkeypatch)
    console.site.approve(spec := changed(task.spec, name="later"), "later")
    console.sign_in(Scope.OPERATE)
    console.page.goto(f"/#/records/{spec.digest}")
    console.upload("extract.jsonl", "\n".join(map(json.dumps, make_table(5))))
    console.check("cannot be registered", "5 of 5")
    expect(console.page.get_by_role("button", name="Register the records")).to_have_count(0)
    assert not (console.site.home / "records/later").exists()


def test_a_decision_changes_what_was_changed_unless_somebody_was_faster(console, task, monkeypatch):
    run_jobs_in_threads(monkeypatch)
    page, site, digest = console.page, console.site, task.spec.digest
    site.run("approve", digest, "--days=3", "--yes")
    before = site.hospital.read_policy().grants[digest]
    console.sign_in(Scope.REVIEW)
    console.visit(task.spec.name)
    console.unfold("More options")
    page.get_by_label("Voting").uncheck()
    page.get_by_label("Days").fill("99999")
    console.unfold("More options")
    console.press("Review the approval")
    expect(page.get_by_label("Days")).to_be_focused()
    page.get_by_label("Days").fill("")
    page.get_by_label("Rounds").fill("3")
    console.press("Review the approval")
    expect(page.locator(".changes dt")).to_have_text(["Uses", "Rounds"])
    console.check("1000 → 3")
    console.press("Approve")
    console.await_job("(staff)")
    after = site.hospital.read_policy().grants[digest]
    assert (after.expires_unix_s, "evaluate" in after.uses) == (before.expires_unix_s, False)

    console.press("Review the approval")
    expect(page.get_by_role("button", name="Approve", exact=True)).to_be_visible()
    site.run("refuse", digest)
    console.press("Approve")
    console.press("Show the current decision")
    expect(page.locator("h1 .tag")).to_have_text("Refused")


def test_a_waiver_comes_with_its_approval_and_can_be_revoked(console, task, monkeypatch):
    run_jobs_in_threads(monkeypatch)
    page, hospital = console.page, console.site.hospital
    console.offer(changed(task.spec, name="plain", privacy=None))
    console.sign_in(Scope.POLICY)
    console.visit("plain")
    console.press("Review the approval")
    console.press("Back")
    assert not hospital.read_policy().get_dataset("plain").privacy_waived
    console.press("Review the approval")
    console.press("Waive differential privacy and approve")
    console.await_job("with differential privacy waived")
    console.visit("Inbox")
    page.get_by_role("link", name="See or revoke the waiver").click()
    console.press("Revoke the waiver")
    console.check("Waived")
    console.press("Require differential privacy")
    expect(page.get_by_text("Waived")).to_have_count(0)
    assert not hospital.read_policy().get_dataset("plain").privacy_waived


def test_an_operator_withdraws_patients(console):
    def count_records():
        return console.site.run("dataset")["items"][0]["records"]

    console.sign_in(Scope.OPERATE)
    console.visit("Withdrawals")
    console.page.get_by_label("text file").set_input_files(
        {"name": "a.txt", "mimeType": "text/plain", "buffer": b"P1-7\r\nP1-8\r\nnobody\r\n"}
    )
    expect(console.page.get_by_label("identifiers")).to_have_value(re.compile("nobody"))
    console.press("Show the effects")
    console.check("no record of 1")
    assert count_records() == 400
    console.press("Withdraw and erase")
    console.check("2 records are erased")
    assert count_records() == 398


def test_the_frame_explains_bad_tokens_outages_and_expiry(console, task):
    page, hospital, digest = console.page, console.site.hospital, task.spec.digest
    expired = hospital.read_policy().grants[digest].model_copy(update={"expires_unix_s": 1})
    approve_task(hospital.settings.policy_file, digest, expired)
    page.get_by_label("API token").fill("“token”")
    console.press("Sign in")
    console.check("not a token")
    console.sign_in(Scope.REVIEW, "data-protection-officer-of-the-university-hospital")
    expect(page.locator("main .tag")).to_have_text("Expired")
    page.set_viewport_size(NARROW)
    expect(page.get_by_role("button", name="Sign out")).to_be_in_viewport(ratio=1)
    page.route("**/v1/**", lambda route: route.abort())
    page.reload()
    console.check("did not respond")
    page.unroute("**/v1/**")
    console.press("Try again")
    expect(page.locator("h1")).to_have_text("Inbox")
