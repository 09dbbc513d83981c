"""People's jobs from signing in to the last click: Chromium, the hub, and the real contracts on Anvil.

The networks sign what real ones would, over a tiny adapter; they do not train. The tests go on from one
another, as a consortium's life does. ``test_real_networks.py`` has networks that train.
"""

import json
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Browser, Page, expect
from typer.testing import CliRunner

from collegium.cli.main import app as collegium
from collegium.verify.cli import app as verify
from contracts.digests import ZERO_DIGEST, file_digest, sha256_digest
from contracts.protocol.invite import Invite
from contracts.protocol.messages import Enrolment
from contracts.protocol.signatures import derive_address
from contracts.task import TaskSpec
from deploy.demo.ports import free_ports
from orchestrator.audit.self_check import AuditSelfCheck
from orchestrator.chain.ports import BookRound
from orchestrator.identity.users import UserService
from tests.browser.actions import download_file, expect_text, fill, follow, next_step, press, sign_and_submit
from tests.browser.chromium import Tabs, served, violations
from tests.chain.anvil import running_anvil
from tests.chain.hub_on_anvil import Hub
from tests.chain.world import (
    COUNCIL_KEYS,
    INITIAL_ADAPTER,
    MEMBERS,
    Script,
    ScriptedNode,
    World,
    make_spec,
    write_key,
)

NEWCOMER = ScriptedNode(derive_address("0x" + "09" * 32), "0x" + "09" * 32, 4)


@dataclass
class Consortium:
    """Three networks, a council of three, and a hub whose worker works when it is told to."""

    hub: Hub
    url: str
    folder: Path
    tabs: Tabs

    @property
    def world(self) -> World:
        return self.hub.world

    def catch_up(self) -> None:
        """The hub sends what waits, and reads the chain. It begins no round: the world plays those."""
        for _ in range(2):
            self.hub.worker.outbox.run_once()
            self.world.anvil.mine()
            self.hub.clock.unix_s = self.world.reader.head().timestamp_unix_s
            self.hub.worker.indexer.run_once()

    def with_passkey(self, link: str) -> Page:
        """Somebody follows their link, makes a passkey, and comes again by that."""
        page = self.tabs.open(self.url)
        authenticator = page.context.new_cdp_session(page)
        authenticator.send("WebAuthn.enable")
        able = dict.fromkeys(("hasResidentKey", "hasUserVerification", "isUserVerified"), True)
        options = {"protocol": "ctap2", "transport": "internal", **able}
        authenticator.send("WebAuthn.addVirtualAuthenticator", {"options": options})
        page.goto(link)
        press(page, "Sign in")
        page.get_by_label("A name for it").fill("Laptop")
        press(page, "Make a passkey")
        expect_text(page, "You sign in with a passkey")
        press(page, "Sign out")
        press(page, "Sign in with a passkey")
        expect(page.get_by_role("heading", name="Overview")).to_be_visible()
        return page

    def council_signs(self, page: Page) -> None:
        keys = [write_key(self.folder / f"member-{n}.key", COUNCIL_KEYS[n]) for n in range(2)]
        sign_and_submit(page, keys, self.folder / "deployment.json", self.folder)
        expect_text(page, "Enough members have signed")
        self.catch_up()
        expect_text(page, "it is in force")

    @property
    def deployment(self) -> tuple[str, str]:
        return "--deployment", str(self.folder / "deployment.json")

    def evaluate(self, number: int, correct: int) -> None:
        digest = self.hub.ask("GET", f"/v1/tasks/1/rounds/{number}").json()["aggregate_digest"]
        strata = [
            {"name": "skin", "records": 100, "correct": correct},
            {"name": "eyes", "records": 100, "correct": 50},
        ]
        body = {"name": "test", "digest": digest, "records": 200, "correct": correct + 50, "loss_nats": 1.0}
        answer = self.hub.ask("POST", f"/v1/tasks/1/rounds/{number}/evaluations", body | {"strata": strata})
        assert answer.is_success, answer.text


@pytest.fixture(scope="module")
def whole(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    folder, (port,), tabs = tmp_path_factory.mktemp("jobs"), free_ports(1), Tabs(browser)
    with running_anvil(folder / "anvil.log") as anvil:
        world = World.build(anvil, folder, groups=(1, 2, 3), collateral=1000 * 10**18)
        hub = Hub(world, folder, f"http://localhost:{port}")
        world.artifacts = folder / "stored"
        world.artifacts.mkdir(exist_ok=True)
        (folder / "deployment.json").write_bytes(world.deployment.to_json())
        template = make_spec(world.store(INITIAL_ADAPTER), "template")
        assert hub.ask("PUT", f"/v1/task-templates/{world.store(template.canonical_bytes())}").is_success
        with served(hub.app, port):
            yield Consortium(hub, f"http://localhost:{port}", folder, tabs)
            tabs.close()
        hub.database.close()


@pytest.fixture(scope="module")
def admin(whole: Consortium) -> Page:
    """The first one gets a link as `collegium dashboard-link --user` makes it."""
    return whole.with_passkey(
        UserService(whole.hub.database, whole.hub.clock).create_local_link("Ada", is_new_admin=True).url
    )


def added(whole: Consortium, admin: Page, name: str, role: str) -> Page:
    press(admin, "Sign out")
    press(admin, "Sign in with a passkey")
    follow(admin, "Settings", "Add somebody")
    admin.get_by_label("Name").fill(name)
    admin.get_by_label("Role").select_option(role)
    press(admin, "Add")
    return whole.with_passkey(admin.locator(".command code").inner_text())


@pytest.fixture(scope="module")
def operator(whole: Consortium, admin: Page) -> Page:
    return added(whole, admin, "Olga", f"operator:{NEWCOMER.address}")


def test_an_admin_invites_a_network_checks_its_keys_and_has_it_admitted(
    whole: Consortium, admin: Page
) -> None:
    follow(admin, "Invite a network")
    admin.get_by_label("Its name").fill("Emme Clinics")
    press(admin, "Make the invitation")
    invite = Invite.parse(download_file(admin, "Save the invitation", whole.folder).read_text())
    follow(admin, "Overview")
    keys = {
        "node": NEWCOMER.address,
        "signer": NEWCOMER.address,
        "flower_key": "",
        "certificate": ZERO_DIGEST,
    }
    said = Enrolment.parse(
        keys | {"network": invite.network, "invite": sha256_digest(invite.secret.encode())}
    )
    domain = invite.deployment.registry_domain
    body = {
        "invite": invite.secret,
        "message": said.model_dump(),
        "signature": said.sign(domain, NEWCOMER.key),
    }
    httpx.post(f"{invite.hub_url}/v1/enrolments", json=body, trust_env=False).raise_for_status()

    follow(admin, "Check and decide")
    groups = said.check_number(domain).split()
    assert not any(group in admin.get_by_role("main").inner_text() for group in groups)
    admin.get_by_label("Group 1").focus()
    for group in (*groups[:3], f"{(int(groups[3]) + 1) % 100_000:05}", *groups[4:]):
        admin.keyboard.type(group)
        admin.keyboard.press("Tab")
    admin.keyboard.press("Enter")
    expect_text(admin, "The check number is not the same")
    expect(admin.locator("[aria-invalid]")).to_have_attribute("aria-label", "Group 4")
    assert violations(admin) == []
    admin.get_by_label("Group 4").fill(groups[3])
    press(admin, "Compare, and prepare the admission")
    whole.council_signs(admin)
    follow(admin, "Networks")
    expect_text(admin, "4 networks are members")
    whole.world.nodes[NEWCOMER.address] = NEWCOMER


def test_an_admin_drafts_a_task(whole: Consortium, admin: Page) -> None:
    follow(admin, "Tasks", "New task")
    fill(admin, name="wards", purpose="Suggests a ward for a referral.")
    next_step(admin, "Records")
    fill(
        admin,
        prompt="{text}\nWhich ward?",
        labels="skin\neyes",
        example_text="A rash.",
        example_completion="heart",
    )
    press(admin, "Next")
    expect(admin.get_by_label("Its right answer")).to_have_attribute("aria-invalid", "true")
    fill(admin, example_completion="skin")
    press(admin, "Show what it learns")
    expect(admin.locator("mark")).to_have_text("skin")
    next_step(admin, "Training")
    fill(admin, steps="7")
    next_step(admin, "Rounds")
    fill(admin, rounds="5", proposers="4", voters="4")
    admin.get_by_label("With money").check()
    admin.get_by_text("Finer settings").click()
    for name in ("training_s", "committing_s", "revealing_s", "attesting_s"):
        admin.locator(f"#{name}").select_option("600")
    next_step(admin, "Networks")
    next_step(admin, "Terms")
    expect_text(admin, "In each of 5 rounds, up to 4 networks are drawn")
    press(admin, "Send it to the council")
    whole.council_signs(admin)
    follow(admin, "Open the task")
    expect_text(admin, "3 more networks have to take part")
    terms = whole.world.views.task(1).terms
    spec = whole.world.specs[1] = TaskSpec.parse(whole.world.artifact_path(terms.spec_digest).read_bytes())
    assert (spec.training.steps, spec.data.kind, terms.rounds, terms.has_money) == (7, "choices", 5, True)


def test_an_operator_refuses_with_a_reason_and_then_approves(
    whole: Consortium, admin: Page, operator: Page
) -> None:
    follow(operator, "Read and decide")
    expect(operator.locator("mark")).to_have_text("skin")
    operator.get_by_label("Not for you?").fill("Our board has not met yet.")
    press(operator, "Say no")
    follow(admin, "Tasks", "wards")
    expect_text(admin, "Our board has not met yet.")
    whole.world.payer.fund(1, 5000 * 10**18)
    for node in whole.world.nodes.values():
        whole.world.approve(1, node)
        whole.world.payer.deposit(1, node.address)
    whole.catch_up()
    expect_text(operator, "You take part")


def test_an_admin_watches_and_sees_why_an_update_was_refused(whole: Consortium, admin: Page) -> None:
    harmful = {(voter, NEWCOMER.address): -900_000 for voter in whole.world.nodes}
    for number, script, correct in ((1, Script(), 20), (2, Script(scores=harmful), 80)):
        whole.world.play_round(1, script)
        whole.catch_up()
        whole.evaluate(number, correct)
    expect_text(admin, "The model gets 65.0 % right; after round 1 it got 35.0 %")
    follow(admin, "Round 2")
    expect_text(
        admin, "Refused: with it, the model answers clearly worse. The middle of the others' scores is −0.900"
    )


def test_a_fault_is_explained_and_its_fine_waived(whole: Consortium, admin: Page, operator: Page) -> None:
    whole.world.play_round(1, Script(hiding_voters=frozenset([NEWCOMER.address])))
    for _ in range(3):
        whole.world.send(BookRound(1))
    whole.catch_up()
    follow(operator, "Overview", "Say what happened", "Say what happened")
    operator.get_by_label("Why?").fill("A power cut.")
    press(operator, "Send it")
    expect_text(operator, "A power cut.")
    follow(admin, "Overview", "Judge")
    expect_text(admin, "A power cut.")
    follow(admin, "Waive the fine …")
    press(admin, "Prepare the waiver")
    whole.council_signs(admin)
    expect_text(operator, "The council has waived the fine of 50.00")


def test_an_operator_sees_its_sites_what_left_them_and_its_points(whole: Consortium, operator: Page) -> None:
    made = whole.hub.ask("POST", "/v1/tokens", {"name": "node", "role": "operator", "node": NEWCOMER.address})
    whole.hub.tokens["operator"], sites = made.json()["secret"], f"/v1/nodes/{NEWCOMER.address}/sites"
    status = {
        "sites": [{"name": "North", "shares_summary": True}, {"name": "South", "problem": "model_missing"}]
    }
    sent = {"kind": "update", "count": 3, "size_bytes": 600, "last_unix_s": int(time.time()), "with_noise": 0}
    summary = {"spec_digest": whole.world.specs[1].digest, "totals": [sent], "privacy": None}
    assert whole.hub.ask("PUT", sites, status, "operator").is_success
    assert whole.hub.ask(
        "PUT", f"{sites}/North/egress", {"tasks": [summary], "budget": None}, "operator"
    ).is_success
    follow(operator, "Your network")
    for text in ("The base model is missing", "collegium hospital fetch-model", "3 model updates, 600 B"):
        expect_text(operator, text)
    follow(operator, "Ledger")
    expect_text(operator, "Your network has")


def test_an_admin_compares_models_takes_one_home_and_prints_the_report(
    whole: Consortium, admin: Page
) -> None:
    follow(admin, "Models")
    admin.get_by_label("Compare: wards, round 3").uncheck()
    admin.get_by_label("Compare: wards, round 1").check()
    press(admin, "Compare what is ticked")
    expect_text(admin, "Round 2 is better, by 30.0 percentage points")
    expect(admin.get_by_role("row", name="skin")).to_contain_text("Better")
    follow(admin, "Round 2")
    adapter = download_file(admin, re.compile("The add-on"), whole.folder)
    assert file_digest(adapter) == whole.world.views.round(1, 2).aggregate_digest
    follow(admin, "wards", "Record of processing activities")
    expect_text(admin, "Suggests a ward for a referral.")
    assert admin.pdf().startswith(b"%PDF")


def test_after_a_withdrawal_a_task_goes_on_from_the_model_before(whole: Consortium, admin: Page) -> None:
    first = next(iter(whole.world.nodes))
    token = whole.hub.ask("POST", "/v1/tokens", {"name": "n", "role": "operator", "node": first}).json()[
        "secret"
    ]
    page = whole.tabs.open(whole.url)
    page.goto("/withdrawals/new")
    page.get_by_text("Other ways in").click()
    page.get_by_label("API token").fill(token)
    press(page, "Sign in")
    page.get_by_label("First round").fill("2")
    page.get_by_label("Records").fill("1")
    press(page, "Report it")
    expect_text(page, "2 models follow from the withdrawn records")
    follow(admin, "Overview", "Decide", "Draft the sequel")
    for step in ("Records", "Training", "Rounds", "Networks", "Terms"):
        next_step(admin, step)
    press(admin, "Send it to the council")
    whole.council_signs(admin)
    assert (
        whole.world.views.task(2).terms.initial_adapter_digest
        == whole.world.views.round(1, 1).aggregate_digest
    )
    follow(admin, "Overview", "Decide", "Say what was done")
    admin.get_by_label("The new task").select_option("2")
    press(admin, "Record it")
    follow(admin, "wards, round 3")
    expect_text(admin, "The work goes on in wards-2, from a model that has not learnt from them.")


def test_an_admin_has_a_task_paused(whole: Consortium, admin: Page) -> None:
    follow(admin, "Tasks", "wards", "Pause")
    press(admin, "Prepare the pause")
    whole.council_signs(admin)
    assert whole.world.views.task(1).is_paused


def test_an_auditor_searches_the_log_and_checks_the_evidence_without_the_hub(
    whole: Consortium, admin: Page
) -> None:
    page = added(whole, admin, "Audrey", "auditor")
    AuditSelfCheck(whole.hub.database, whole.hub.clock).run_once()
    follow(page, "Audit")
    expect_text(page, "The log is whole")
    page.get_by_label("Person or word").fill("request to join")
    page.get_by_label("Result").select_option("refused")
    press(page, "Search")
    expect(page.locator("tbody tr")).to_have_text([re.compile("Ada .passkey.*wrong check number", re.DOTALL)])
    chain = ("--rpc-url", whole.world.anvil.rpc_url, *whole.deployment)
    log = download_file(page, "Export the log", whole.folder)
    checked = CliRunner().invoke(collegium, ["audit", "verify", str(log), *chain, "--json"])
    assert json.loads(checked.stdout)["data"]["rows"] > 20
    follow(page, "Tasks", "wards")
    (signers := whole.folder / "signers").write_text(f"council 2 {' '.join(MEMBERS)}")
    bundle = download_file(page, "Evidence, with its proofs", whole.folder)
    done = CliRunner().invoke(
        verify, ["--bundle", str(bundle), "--task", "1", "--signers", str(signers), *chain]
    )
    assert done.exit_code == 0, done.output


def test_a_passkey_answers_once_and_only_while_it_is_kept(whole: Consortium, admin: Page) -> None:
    page = added(whole, admin, "Ben", "auditor")
    press(page, "Sign out")
    with page.expect_request(lambda request: request.method == "POST") as sent:
        press(page, "Sign in with a passkey")
    expect(page.get_by_role("heading", name="Overview")).to_be_visible()
    for body in (sent.value.post_data, "answer=", "answer=" + "[" * 2000, 'answer={"id":1}'):
        again = httpx.post(sent.value.url, content=body, headers={"origin": whole.url}, trust_env=False)
        assert (again.status_code, "set-cookie" in again.headers) == (401, False)
    whole.hub.clock.unix_s += 3600
    assert page.request.get("/account/passkey").status == 403, "an old session adds none"
    follow(page, "Ben (passkey)", "Remove …")
    press(page, "Remove")
    expect_text(page, "Make a passkey now")
    press(page, "Sign out")
    press(page, "Sign in with a passkey")
    expect_text(page, "The passkey was not accepted")
