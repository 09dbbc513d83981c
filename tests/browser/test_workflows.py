"""End-to-end user workflows in Chromium, against the hub and the real contracts on Anvil.

The networks are scripted: they sign real messages about a tiny adapter, but do not train. Each test
builds on the previous one. `test_real_networks.py` covers networks that train.
"""

import json
import re
import time
from collections.abc import Iterator

import httpx
import pytest
from playwright.sync_api import Browser, Page, expect
from typer.testing import CliRunner

from collegium.cli.main import app as collegium
from collegium.verify.cli import app as verify
from contracts.digests import file_digest
from contracts.task import TaskSpec
from orchestrator.audit.self_check import AuditSelfCheck
from tests.browser.actions import download_file, expect_text, fill, follow, press
from tests.browser.chromium import violations
from tests.browser.consortium import NEWCOMER, Consortium, enrol_newcomer, serve_consortium
from tests.chain.consortium import MEMBERS
from tests.chain.scripted_nodes import INITIAL_ADAPTER, RoundScript, build_spec
from tests.support.dashboard_scenario import message
from tests.support.task_specs import changed


@pytest.fixture(scope="module")
def consortium(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    with serve_consortium(browser, tmp_path_factory.mktemp("jobs"), collateral=1000 * 10**18) as running:
        template = changed(
            build_spec("template"),
            data={"kind": "choices", "labels": ["skin", "eyes"], "max_tokens": 8},
            example={"text": "A rash.", "completion": "skin"},
        )
        running.scripted.artifacts.store(INITIAL_ADAPTER)
        digest = running.scripted.artifacts.store(template.canonical_bytes())
        assert running.hub.request("PUT", f"/v1/task-templates/{digest}").is_success
        yield running


@pytest.fixture(scope="module")
def admin(consortium: Consortium) -> Page:
    return consortium.sign_in_first_admin()


def add_user(consortium: Consortium, admin: Page, name: str, role: str) -> Page:
    press(admin, "Sign out")
    press(admin, "Sign in with a passkey")
    follow(admin, "Settings", "Add user")
    admin.get_by_label("Name").fill(name)
    admin.get_by_label("Role").select_option(role)
    press(admin, "Add")
    return consortium.with_passkey(admin.locator(".command code").inner_text())


@pytest.fixture(scope="module")
def operator(consortium: Consortium, admin: Page) -> Page:
    return add_user(consortium, admin, "Olga", f"operator:{NEWCOMER.address}")


def test_an_admin_invites_a_network_checks_its_keys_and_has_it_admitted(
    consortium: Consortium, admin: Page
) -> None:
    follow(admin, "Invite network")
    admin.get_by_label("Network name").fill("Emme Clinics")
    press(admin, "Create invite")
    invite = download_file(admin, "Download invite", consortium.folder)
    follow(admin, "Overview")
    groups = enrol_newcomer(invite)

    follow(admin, "Review enrolment")
    assert not any(group in admin.get_by_role("main").inner_text() for group in groups)
    admin.get_by_label("Group 1").focus()
    for group in (*groups[:3], f"{(int(groups[3]) + 1) % 100_000:05}", *groups[4:]):
        admin.keyboard.type(group)
        admin.keyboard.press("Tab")
    admin.keyboard.press("Enter")
    expect_text(admin, message("error-wrong_check_number"))
    expect(admin.locator("[aria-invalid]")).to_have_attribute("aria-label", "Group 4")
    assert violations(admin) == []
    admin.get_by_label("Group 4").fill(groups[3])
    press(admin, "Verify and draft admission")
    consortium.council_signs(admin)
    follow(admin, "Networks")
    expect_text(admin, message("summary-networks", n=4))
    consortium.scripted.nodes[NEWCOMER.address] = NEWCOMER


def test_an_admin_drafts_a_task(consortium: Consortium, admin: Page) -> None:
    follow(admin, "Tasks", "New task")
    expect(admin.locator("mark")).to_have_text("skin")
    fill(admin, name="two wards", purpose="Suggests a ward for a referral.", rounds="5")
    admin.get_by_label("Payouts and collateral").check()
    press(admin, "Submit to council")
    expect(admin.locator("#name")).to_have_attribute("aria-invalid", "true")
    assert violations(admin) == []
    fill(admin, name="wards", proposers="4", voters="4")
    for name in ("training_s", "committing_s", "revealing_s", "attesting_s"):
        admin.locator(f"#{name}").select_option("600")
    press(admin, "Submit to council")
    expect_text(admin, message("terms-draw", rounds=5, proposers=4, voters=4))
    consortium.council_signs(admin)
    follow(admin, "View task")
    expect_text(admin, message("summary-task-waiting", n=2))
    terms = consortium.scripted.views.task(1).terms
    spec = consortium.scripted.specs[1] = TaskSpec.parse(
        consortium.scripted.artifacts.path(terms.spec_digest).read_bytes()
    )
    assert (spec.name, spec.data.kind, terms.rounds, terms.has_money) == ("wards", "choices", 5, True)


def test_an_operator_refuses_with_a_reason_and_then_approves(
    consortium: Consortium, admin: Page, operator: Page
) -> None:
    follow(operator, "Review task")
    expect(operator.locator("mark")).to_have_text("skin")
    operator.get_by_label("Reason for declining").fill("Our board has not met yet.")
    press(operator, "Decline")
    follow(admin, "Tasks", "wards")
    expect_text(admin, "Our board has not met yet.")
    consortium.scripted.fund(1, 5000 * 10**18)
    for node in consortium.scripted.nodes:
        consortium.scripted.approve(1, node)
        consortium.scripted.deposit(1, node)
    consortium.catch_up()
    expect_text(operator, message("summary-approval-approved"))


def test_an_admin_watches_and_sees_why_an_update_was_refused(consortium: Consortium, admin: Page) -> None:
    for script in (RoundScript(), RoundScript(harmful=[NEWCOMER.address])):
        consortium.scripted.play_round(1, script)
        consortium.catch_up()
    follow(admin, "Round 2")
    expect_text(admin, message("standing-reason-refused"))


def test_a_fault_is_explained_and_its_fine_waived(
    consortium: Consortium, admin: Page, operator: Page
) -> None:
    consortium.scripted.play_round(1, RoundScript(hiding_voters=[NEWCOMER.address]))
    for _ in range(3):
        consortium.scripted.send("Treasury", "book", 1)
    consortium.catch_up()
    follow(operator, "Overview", "Explain fault", "Explain fault")
    operator.get_by_label("Reason").fill("A power cut.")
    press(operator, "Submit explanation")
    expect_text(operator, "A power cut.")
    follow(admin, "Overview", "Review fine")
    expect_text(admin, "A power cut.")
    follow(admin, "Waive fine …")
    press(admin, "Draft waiver")
    consortium.council_signs(admin)
    expect_text(operator, message("summary-fault-waived", amount="50.00"))


def test_an_operator_sees_its_sites_their_egress_and_its_points(
    consortium: Consortium, operator: Page
) -> None:
    made = consortium.hub.request(
        "POST", "/v1/tokens", {"name": "node", "role": "operator", "node": NEWCOMER.address}
    )
    consortium.hub.tokens["operator"], sites = made.json()["secret"], f"/v1/nodes/{NEWCOMER.address}/sites"
    status = {
        "sites": [{"name": "North", "shares_summary": True}, {"name": "South", "problem": "model_missing"}]
    }
    sent = {"kind": "update", "count": 3, "size_bytes": 600, "last_unix_s": int(time.time()), "with_noise": 0}
    summary = {"spec_digest": consortium.scripted.specs[1].digest, "totals": [sent], "privacy": None}
    assert consortium.hub.request("PUT", sites, status, "operator").is_success
    assert consortium.hub.request(
        "PUT", f"{sites}/North/egress", {"tasks": [summary], "budget": None}, "operator"
    ).is_success
    follow(operator, "Your network")
    for text in (
        message("site-problem-model_missing"),
        "collegium hospital fetch-model",
        message("egress-update", n=3) + ", 600 B",
    ):
        expect_text(operator, text)
    follow(operator, "Ledger")
    expect(operator.locator("[data-summary=summary-ledger-own]")).to_be_visible()


def test_an_admin_exports_a_model_and_prints_the_report(consortium: Consortium, admin: Page) -> None:
    follow(admin, "Models", "wards, round 2")
    adapter = download_file(admin, re.compile("^Weights"), consortium.folder)
    assert file_digest(adapter) == consortium.scripted.views.round(1, 2).aggregate_digest
    follow(admin, "wards", "Record of processing activities")
    expect_text(admin, "Suggests a ward for a referral.")
    assert admin.pdf().startswith(b"%PDF")


def test_after_a_withdrawal_a_task_goes_on_from_the_model_before(consortium: Consortium, admin: Page) -> None:
    first = next(iter(consortium.scripted.nodes))
    token = consortium.hub.request(
        "POST", "/v1/tokens", {"name": "n", "role": "operator", "node": first}
    ).json()["secret"]
    page = consortium.tabs.open(consortium.url)
    page.goto("/withdrawals/new")
    page.get_by_text("Other sign-in options").click()
    page.get_by_label("API token").fill(token)
    press(page, "Sign in")
    page.get_by_label("First round").fill("2")
    page.get_by_label("Records").fill("1")
    press(page, "Submit report")
    expect_text(page, message("summary-withdrawal", n=2))
    follow(admin, "Overview", "Review withdrawal", "Draft follow-up task")
    press(admin, "Submit to council")
    consortium.council_signs(admin)
    assert (
        consortium.scripted.views.task(2).terms.initial_adapter_digest
        == consortium.scripted.views.round(1, 1).aggregate_digest
    )
    follow(admin, "Overview", "Review withdrawal", "Record remedy")
    admin.get_by_label("Follow-up task").select_option("2")
    press(admin, "Save")
    follow(admin, "wards, round 3")
    expect_text(admin, message("remedy-continued", task="wards-2"))


def test_an_admin_has_a_task_paused(consortium: Consortium, admin: Page) -> None:
    follow(admin, "Tasks", "wards", "Pause")
    press(admin, "Draft action")
    consortium.council_signs(admin)
    assert consortium.scripted.views.task(1).is_paused


def test_an_auditor_searches_the_log_and_checks_the_evidence_without_the_hub(
    consortium: Consortium, admin: Page
) -> None:
    page = add_user(consortium, admin, "Audrey", "auditor")
    AuditSelfCheck(consortium.hub.database, consortium.hub.clock).run_once()
    follow(page, "Audit log")
    expect(page.locator("[data-summary=summary-audit-intact]")).to_be_visible()
    page.get_by_label("User or keyword").fill("an enrolment")
    page.get_by_label("Result").select_option("refused")
    press(page, "Search")
    expect(page.locator("tbody tr")).to_have_text([re.compile("Ada .passkey.*wrong check number", re.DOTALL)])
    chain = ("--rpc-url", consortium.scripted.anvil.rpc_url, *consortium.deployment)
    log = download_file(page, "Export log", consortium.folder)
    checked = CliRunner().invoke(collegium, ["audit", "verify", str(log), *chain, "--json"])
    assert json.loads(checked.stdout)["data"]["rows"] > 20
    follow(page, "Tasks", "wards")
    (signers := consortium.folder / "signers").write_text(f"council 2 {' '.join(MEMBERS)}")
    bundle = download_file(page, "Evidence bundle", consortium.folder)
    done = CliRunner().invoke(
        verify, ["--bundle", str(bundle), "--task", "1", "--signers", str(signers), *chain]
    )
    assert done.exit_code == 0, done.output


def test_a_passkey_response_works_once_and_not_after_removal(consortium: Consortium, admin: Page) -> None:
    page = add_user(consortium, admin, "Ben", "auditor")
    press(page, "Sign out")
    with page.expect_request(lambda request: request.method == "POST") as sent:
        press(page, "Sign in with a passkey")
    expect(page.get_by_role("heading", name="Overview")).to_be_visible()
    for body in (sent.value.post_data, "credential=", "credential=" + "[" * 2000, 'credential={"id":1}'):
        again = httpx.post(sent.value.url, content=body, headers={"origin": consortium.url}, trust_env=False)
        assert (again.status_code, "set-cookie" in again.headers) == (401, False)
    consortium.hub.clock.unix_s += 3600
    assert page.request.get("/account/passkey").status == 403, "an old session adds none"
    follow(page, "Ben (passkey)", "Remove …")
    press(page, "Remove")
    expect_text(page, message("summary-account-none"))
    press(page, "Sign out")
    press(page, "Sign in with a passkey")
    expect_text(page, message("error-bad_passkey"))
