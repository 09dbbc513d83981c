"""An admin's whole job in Chromium, from an invite to the model, without a shell or a key file.

The chain has the built-in chain's ID, which no wallet knows. Each test builds on the previous one.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from collegium.task_folder import ADAPTER_FILE, SPEC_FILE, TERMS_FILE
from contracts.digests import file_digest, sha256_digest
from contracts.protocol.deployment import BUILTIN_CHAIN_ID
from contracts.task import TaskSpec
from contracts.task.probes import PROBES_FILE
from contracts.task.spec import PLACEHOLDER_NAME
from orchestrator.models.validation import ValidationService
from tests.browser.actions import download_file, expect_text, fill, follow, press
from tests.browser.chromium import violations
from tests.browser.consortium import NEWCOMER, Consortium, enrol_newcomer, serve_consortium
from tests.browser.wallet import Wallet
from tests.chain.consortium import COUNCIL_KEYS, OUTSIDER_KEY
from tests.chain.scripted_nodes import INITIAL_ADAPTER, build_spec
from tests.support.dashboard_scenario import message
from tests.support.plugins import make_wheel
from tests.support.validation_reports import build_report, sum_metrics

PROBES, WHEEL = b'{"text": "A rash.", "completion": "a"}\n', make_wheel()
SPEC = build_spec(
    PLACEHOLDER_NAME,
    purpose=None,
    plugin=sha256_digest(WHEEL),
    probes={"digest": sha256_digest(PROBES), "size_bytes": len(PROBES), "records": 1},
    training={"steps": 1, "batch_size": 1, "learning_rate": 0.1, "seed": 1, "trainer": "own"},
)
TERMS = {"rounds": 4, "tolerance_micronats": 250_000, "not_before_unix_s": 1}
PURPOSE = "Suggests a ward for a referral."


@pytest.fixture(scope="module")
def consortium(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    folder = tmp_path_factory.mktemp("journey")
    with serve_consortium(browser, folder, "--chain-id", str(BUILTIN_CHAIN_ID)) as running:
        yield running


@pytest.fixture(scope="module")
def admin(consortium: Consortium) -> Page:
    return consortium.sign_in_first_admin()


@pytest.fixture(scope="module")
def wallet() -> Wallet:
    return Wallet(OUTSIDER_KEY)


def sign(page: Page) -> None:
    with page.expect_navigation():
        press(page, "Sign with wallet")


def sign_as_council(consortium: Consortium, page: Page, wallet: Wallet) -> None:
    """Sign the page's action with the accounts of two members, and wait until it is executed."""
    for wallet.key in COUNCIL_KEYS[:2]:
        sign(page)
    consortium.catch_up()
    expect_text(page, message("summary-action-executed"))


def expect_failure(page: Page, button: str, kind: str) -> None:
    press(page, button)
    expect(page.get_by_role("alert")).to_have_attribute("data-failure", kind)


def choose_folder(page: Page, folder: Path, files: dict[str, bytes]) -> None:
    folder.mkdir()
    for name, content in files.items():
        (folder / name).write_bytes(content)
    page.get_by_label("The task's folder").set_input_files(folder)


def test_invite_a_network_and_draft_its_admission(consortium: Consortium, admin: Page) -> None:
    follow(admin, "Networks", "Invite network")
    admin.get_by_label("Network name").fill("Emme Clinics")
    press(admin, "Create invite")
    groups = enrol_newcomer(download_file(admin, "Download invite", consortium.folder))
    follow(admin, "Overview", "Review enrolment")
    for number, group in enumerate(groups, 1):
        admin.get_by_label(f"Group {number}").fill(group)
    with admin.expect_navigation():
        press(admin, "Verify and draft admission")
    expect_text(admin, message("action-admit", name="Emme Clinics"))
    expect(admin.get_by_role("button", name="Sign with wallet")).to_be_visible()


def test_each_failure_of_the_wallet_is_explained_and_signs_nothing(admin: Page, wallet: Wallet) -> None:
    expect_failure(admin, "Sign with wallet", "missing")
    wallet.install(admin)
    expect_failure(admin, "Sign with wallet", "account")
    wallet.key = COUNCIL_KEYS[0]
    for method, code, kind in (
        ("eth_requestAccounts", 4001, "refused"),
        ("wallet_addEthereumChain", -32603, "chain"),
        ("wallet_addEthereumChain", 4001, "refused"),
        ("eth_signTypedData_v4", -32603, "failed"),
        ("eth_signTypedData_v4", 4001, "refused"),
    ):
        wallet.errors = {method: code}
        expect_failure(admin, "Sign with wallet", kind)
    wallet.errors = {}
    assert (wallet.shown, violations(admin)) == ([], [])


def test_admit_the_network_with_two_members_wallets(
    consortium: Consortium, admin: Page, wallet: Wallet
) -> None:
    expect(admin.locator("#wallet-choice")).to_be_hidden()
    wallet.announce_as_second(admin)
    expect_failure(admin, "Sign with wallet", "refused")
    admin.locator("#wallet-choice").select_option(label="Member's wallet")
    sign(admin)
    expect_failure(admin, "Sign with wallet", "account")
    wallet.key, wallet.v_offset = COUNCIL_KEYS[1], 0
    sign(admin)
    wallet.v_offset = 27
    consortium.catch_up()
    expect_text(admin, message("summary-action-executed"))
    assert wallet.chains == {BUILTIN_CHAIN_ID: [f"{consortium.url}/v1/rpc"]}
    assert (wallet.shown[-1]["primaryType"], wallet.shown[-1]["message"]["node"]) == (
        "Admit",
        NEWCOMER.address,
    )
    follow(admin, "Networks")
    expect_text(admin, message("summary-networks", n=4))
    consortium.scripted.nodes[NEWCOMER.address] = NEWCOMER


def test_upload_a_built_task_and_no_other_file(consortium: Consortium, admin: Page, tmp_path: Path) -> None:
    others = {"patients.csv": b"name,diagnosis", "other.whl": b"another wheel"}
    files = others | {SPEC_FILE: SPEC.canonical_bytes(), TERMS_FILE: json.dumps(TERMS).encode()}
    follow(admin, "Tasks", "New task")
    choose_folder(admin, tmp_path / "other", others)
    expect_failure(admin, "Upload", "no-spec")
    choose_folder(admin, tmp_path / "damaged", files | {ADAPTER_FILE: INITIAL_ADAPTER[:-1]})
    expect_failure(admin, "Upload", "failed")
    expect(admin.get_by_role("alert")).to_contain_text(SPEC.initial_adapter_digest)

    files |= {ADAPTER_FILE: INITIAL_ADAPTER, "own.whl": WHEEL}
    choose_folder(admin, tmp_path / "incomplete", files)
    with admin.expect_navigation():
        press(admin, "Upload")
    expect_text(admin, message("error-artifact_missing"))
    choose_folder(admin, tmp_path / "task", files | {PROBES_FILE: PROBES})
    with admin.expect_navigation():
        press(admin, "Upload")
    expect(admin.locator("#rounds")).to_have_value("4")
    assert not any(
        consortium.scripted.artifacts.path(sha256_digest(each)).exists() for each in others.values()
    )
    (template,) = consortium.hub.request("GET", "/v1/task-templates").json()["items"]
    assert (template["task_template"], template["asks_for_counts"]) == (SPEC.digest, False)


def test_create_the_task_and_check_what_the_wallet_showed(
    consortium: Consortium, admin: Page, wallet: Wallet
) -> None:
    expect(admin.locator("#name:invalid, #purpose:invalid")).to_have_count(2)
    fill(admin, name=PLACEHOLDER_NAME, purpose=PURPOSE)
    press(admin, "Submit to council")
    expect_text(admin, message("error-undescribed_task"))
    fill(admin, name="wards")
    with admin.expect_navigation():
        press(admin, "Submit to council")
    expect_text(admin, PURPOSE)
    assert violations(admin) == []
    file = download_file(admin, SPEC_FILE, consortium.folder)
    sign_as_council(consortium, admin, wallet)

    spec = consortium.scripted.specs[1] = TaskSpec.parse(file.read_bytes())
    terms = consortium.scripted.views.task(1).terms
    assert wallet.shown[-1]["message"]["specDigest"] == file_digest(file) == terms.spec_digest
    assert (spec.name, spec.purpose, spec.probes) == ("wards", PURPOSE, SPEC.probes)
    assert terms.model_dump(include=set(TERMS)) == TERMS


def test_start_without_the_network_that_has_not_decided(consortium: Consortium, admin: Page) -> None:
    for node in consortium.scripted.addresses[:3]:
        consortium.scripted.approve(1, node)
    consortium.catch_up()
    consortium.hub.step()
    consortium.catch_up()
    assert consortium.scripted.views.task(1).rounds_requested == 0
    follow(admin, "View task", message("start-task", n=3, total=4))
    with admin.expect_navigation():
        press(admin, "Start task")
    consortium.hub.step()
    consortium.catch_up()
    assert consortium.scripted.views.task(1).rounds_requested == 1
    consortium.scripted.advance(1)
    consortium.scripted.play_round(1)
    consortium.catch_up()


def test_pause_resume_and_cancel(consortium: Consortium, admin: Page, wallet: Wallet) -> None:
    for button, status in (("pause", "paused"), ("unpause", "active"), ("cancel-task", "cancelled")):
        follow(admin, "Tasks", "wards", message(button))
        with admin.expect_navigation():
            press(admin, "Draft action")
        sign_as_council(consortium, admin, wallet)
        assert consortium.hub.request("GET", "/v1/tasks/1").json()["status"] == status


def test_download_the_model_and_its_report(consortium: Consortium, admin: Page) -> None:
    model, spec = consortium.scripted.views.round(1, 1).aggregate_digest, consortium.scripted.specs[1]
    report = build_report(spec.digest, model, each=sum_metrics(100, accuracy=0.8))
    consortium.hub.app.state.services[ValidationService].record(1, NEWCOMER.address, report)
    follow(admin, "Models", "wards, round 1")
    assert file_digest(download_file(admin, re.compile("^Weights"), consortium.folder)) == model
    assert PURPOSE in download_file(admin, re.compile("^Report$"), consortium.folder).read_text()


def test_remove_the_template(consortium: Consortium, admin: Page) -> None:
    follow(admin, "Tasks", "New task", message("remove-template"))
    with admin.expect_navigation():
        press(admin, "Remove")
    assert consortium.hub.request("GET", "/v1/task-templates").json()["items"] == []
