"""Properties of every page: access control, query count, escaping, translations and static files."""

import asyncio
import gzip
import html
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import get_args

import pytest
from fastapi import FastAPI
from fastapi.routing import APIRoute
from fastapi.testclient import TestClient
from fluent.syntax import ast, parse

from contracts.api.identity import Role
from contracts.api.lifecycle import AbsenceCause, DetailedWait, LifecycleState, LocalCause, WaitCause
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import Admit, Pause, Unpause
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import derive_address
from contracts.protocol.terms import DAY_S
from orchestrator import dashboard
from orchestrator.audit.queries import AuditRepository
from orchestrator.audit.service import mask_digest
from orchestrator.chain.projection.names import NameRepository
from orchestrator.dashboard import assets
from orchestrator.dashboard.html_route import MAX_FORM_BYTES
from orchestrator.dashboard.pages.overview import stream_changes
from orchestrator.dashboard.translator import LANGUAGES, TEXTS_FOLDER, get_translator, negotiate_language
from orchestrator.database.tables import WarningRecord
from orchestrator.events.feed import EventFeed
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.enrolment.tables import InviteRecord
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.tokens import TokenService
from orchestrator.rounds.comments import CommentRequest, CommentService
from orchestrator.rounds.flower.tables import FlowerRunRecord
from orchestrator.rounds.tables import AbsenceNote
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal
from tests.support.dashboard_scenario import (
    AARE,
    BIRS,
    CASSARATE,
    DOUBS,
    NAMES,
    SPEC,
    Scenario,
    create_test_app,
    message,
    signed_in_client,
    visible_text,
)
from tests.support.dashboard_showcase import PAGES, add_task_template, operator_principal, populate_showcase
from tests.support.databases import statements
from tests.support.memory_consortium import TASK, digest
from tests.support.orchestrator_rig import COUNCIL_KEYS, INITIAL_ADAPTER, Network, task_spec
from tests.support.postgresql_pool import DatabasePool

MAX_STATEMENTS = 22
RAW_HEX = re.compile(r"0x[0-9a-fA-F]{9}")
"""Addresses and digests belong in collapsed details or code blocks, not in running text."""
TEMPLATES = TEXTS_FOLDER.with_name("templates")


@dataclass
class Showcase:
    scenario: Scenario
    app: FastAPI
    action: str

    def browser(self, role: Role, node: str = BIRS) -> TestClient:
        return signed_in_client(self.scenario, self.app, role, node if role == "operator" else None)

    def pages(self) -> Iterator[tuple[str, TestClient, str]]:
        browsers = {role: self.browser(role) for role in {each.role for each in PAGES}}
        return ((each.name, browsers[each.role], each.path.format(action=self.action)) for each in PAGES)


def build_showcase(scenario: Scenario) -> Showcase:
    app = create_test_app(scenario)
    return Showcase(scenario, app, populate_showcase(scenario, app))


@pytest.fixture(scope="module")
def showcase(tmp_path_factory: pytest.TempPathFactory, postgresql_pool: DatabasePool) -> Iterator[Showcase]:
    """A read-only showcase on PostgreSQL; the other dashboard tests use SQLite."""
    server = postgresql_pool.server
    name = server.create_database(postgresql_pool.template)
    scenario = Scenario(tmp_path_factory.mktemp("showcase"), server.url(name))
    yield build_showcase(scenario)
    scenario.database.close()
    server.drop_database(name)


@pytest.fixture
def browser(scenario: Scenario) -> TestClient:
    return signed_in_client(scenario, create_test_app(scenario), "admin")


def test_every_page_is_cheap_plain_and_without_inline_code(showcase: Showcase) -> None:
    for name, browser, path in showcase.pages():
        with statements(showcase.scenario.database) as sent:
            response = browser.get(path)
        assert response.status_code == 200, name
        assert len(sent) <= MAX_STATEMENTS, name
        assert "unsafe" not in response.headers["content-security-policy"]
        assert not re.search(r"<script(?![^>]*src=)|<style|\sstyle=|\son[a-z]+=", response.text), name
        unfolded = re.sub(r"<details.*?</details>|<code>.*?</code>", "", response.text, flags=re.DOTALL)
        assert not RAW_HEX.findall(visible_text(unfolded)), name


@pytest.mark.parametrize("role", ["admin", "auditor", "operator"])
def test_no_link_leads_to_a_refusal(showcase: Showcase, role: Role) -> None:
    browser, seen, waiting = showcase.browser(role), {"/"}, ["/"]
    while waiting:
        response = browser.get(path := waiting.pop())
        assert response.status_code == 200, path
        links = set(map(html.unescape, re.findall(r'<a [^>]*href="(/[^"]*)"', response.text))) - seen
        seen |= links
        # The scenario's models are digests without files.
        waiting += [each for each in links if not each.endswith((".safetensors", ".zip", ".jsonl"))]
    assert len(seen) > 25


def test_an_operator_learns_nothing_private_of_other_networks(showcase: Showcase) -> None:
    private = (
        "Doubs West",
        "Aare General",
        "Power cut",
        "no structured reports",
        message("overview-enrolment", subject="Emme Clinics"),
        "13.1",
    )
    paths = [path for _, _, path in showcase.pages()] + [f"/networks/{node}" for node in NAMES]
    admin, other = showcase.browser("admin"), showcase.browser("operator", "0x" + "55" * 20)
    for reader, is_visible in ((admin, True), (other, False)):
        seen = " ".join(reader.get(path).text for path in paths)
        assert {each: each in seen for each in private} == dict.fromkeys(private, is_visible)
    assert showcase.browser("operator", CASSARATE).get("/withdrawals/1").status_code == 404


def test_each_route_is_an_operation_of_the_api_and_obeys_its_row(showcase: Showcase) -> None:
    values = {"node": BIRS, "digest": showcase.action, "name": "task.json"}
    routes = [
        route for router in dashboard.ROUTERS[3:] for route in router.routes if isinstance(route, APIRoute)
    ]
    described = {
        each["operationId"] for path in showcase.app.openapi()["paths"].values() for each in path.values()
    }
    assert {route.name for route in routes} - described == {"open_dashboard", "add_passkey"}
    narrowed = Principal("narrow", "admin", 1 << 40, operations=frozenset({"get_metrics"}))
    nobody = showcase.browser("admin")
    nobody.cookies.set(
        "collegium_session", SessionService(showcase.scenario.database, showcase.scenario).open(narrowed)
    )
    browsers = {role: showcase.browser(role) for role in ("admin", "auditor", "operator")}  # type: ignore[arg-type]
    for route in routes:
        path = route.path.format(**{name: values.get(name, 1) for name in route.param_convertors})
        refused = [
            browser for role, browser in browsers.items() if role not in permissions.ALLOWED[route.name]
        ]
        for browser in (nobody, *refused):
            assert {browser.request(method, path).status_code for method in route.methods or ()} == {403}, (
                path
            )


def test_who_signs_in_by_a_nodes_key_is_called_by_the_network(showcase: Showcase) -> None:
    scenario, browser = showcase.scenario, showcase.browser("admin")
    operator = Principal(f"operator of {BIRS}", "operator", 1 << 40, BIRS)
    browser.cookies.set("collegium_session", SessionService(scenario.database, scenario).open(operator))
    assert message("node-key-of", network=NAMES[BIRS]) in visible_text(browser.get("/").text)


def test_the_first_page_and_the_api_say_the_same(showcase: Showcase) -> None:
    token = TokenService(showcase.scenario.database, showcase.scenario).issue("admin", "a program")
    found = showcase.browser("admin").get("/v1/overview", headers={"authorization": f"Bearer {token}"}).json()
    decisions = [each["cause"] for each in found["decisions"]]
    assert decisions == ["fine", "signatures", "too_few_approvals", "enrolment", "withdrawal"]
    assert [each["party"] for each in found["problems"]] == ["hospital", "network"]
    assert found["problems"][1]["cause"] == "certificate_expiring"
    assert re.findall(r'<li id="([a-z_]+)-', showcase.browser("admin").get("/").text) == decisions


@pytest.mark.parametrize(
    ("query", "count"),
    [
        ("text=OFFICE+(passkey", 6),
        ("text=reported+site+stat", 4),
        ("text=%25", 0),
        ("text=birs+hosp&outcome=done", 3),
        ("text=radiology&outcome=done", 2),
        (f"node={BIRS}&role=operator&outcome=done", 2),
        ("task=2&text=&outcome=done", 2),
        ("since=2027-01-15&until=2027-01-15&outcome=done", 13),
        ("until=2027-01-14", 0),
        ("before=3&outcome=done", 2),
    ],
)
def test_the_log_is_searched(showcase: Showcase, query: str, count: int) -> None:
    numbers = re.findall(r'id="row-(\d+)"', showcase.browser("auditor").get(f"/audit?{query}").text)
    assert len(numbers) == count
    assert numbers == sorted(numbers, key=int, reverse=True)


def test_nothing_from_outside_becomes_markup(scenario: Scenario) -> None:
    hostile = "<i x='\">{ $n }"
    showcase = build_showcase(scenario)
    with scenario.database.write() as unit:
        for subject in (*NAMES, SPEC.digest):
            unit[NameRepository].set_name(subject, hostile)
        unit[SpecRepository].upsert(SPEC.digest, SPEC).purpose = hostile
        unit.add(WarningRecord("disk", hostile))
    comments, text = showcase.app.state.services[CommentService], CommentRequest(reason=hostile)
    comments.add(operator_principal(BIRS), "declined", (2, 0, BIRS), text)
    comments.add(operator_principal(BIRS), "explained", (TASK, 3, BIRS), text)
    pages = [browser.get(path).text for _, browser, path in showcase.pages()]
    assert not any("<i x" in each or "x='\"" in each for each in pages)
    assert sum(hostile in visible_text(each) for each in pages) > 15


def test_no_page_names_an_update_before_its_seal_is_opened(scenario: Scenario, browser: TestClient) -> None:
    scenario.set_up_task()
    scenario.start_round()
    scenario.propose([AARE])
    paths, secret = ("/", "/tasks/1", "/tasks/1/rounds/1", "/ledger"), digest(f"adapter 1 {AARE}")
    assert not any(secret[2:10] in browser.get(path).text for path in paths)
    scenario.play_until(Phase.COMMITTING)
    assert secret in browser.get("/tasks/1/rounds/1").text


def test_overview_discloses_a_builtin_chain(browser: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    assert 'id="builtin-chain"' not in browser.get("/").text
    monkeypatch.setattr("contracts.protocol.deployment.Deployment.has_builtin_chain", True)
    assert 'id="builtin-chain"' in browser.get("/").text


def test_a_file_is_given_only_when_the_chain_names_it(scenario: Scenario) -> None:
    scenario.set_up_task()
    scenario.artifacts.put(sealed := sha256_digest(b"sealed"), [b"sealed"])
    browser = signed_in_client(scenario, create_test_app(scenario), "operator", BIRS)
    assert browser.get(f"/files/{sealed}/adapter.safetensors").status_code == 403
    assert browser.get(f"/files/{SPEC.digest}/task.json").content == SPEC.canonical_bytes()


def test_what_holds_a_round_up_is_said(scenario: Scenario, browser: TestClient) -> None:
    scenario.set_up_task()
    scenario.start_round()
    with scenario.database.write() as unit:
        unit.add(AbsenceNote(TASK, 1, Phase.TRAINING, DOUBS, "policy_refused", scenario.time_unix_s))
        unit.add(FlowerRunRecord(TASK, 1, scenario.time_unix_s, "out of memory", status="failed"))
    assert message("missed-because-policy_refused") in visible_text(browser.get("/tasks/1/rounds/1").text)
    assert message("overview-coordinator_failed-detail", detail="out of memory") in visible_text(
        browser.get("/").text
    )
    with scenario.database.write() as unit:
        unit.add(FlowerRunRecord(TASK, 1, scenario.time_unix_s, status="running"))
    scenario.track_waits(700)
    text = visible_text(browser.get("/").text)
    assert "out of memory" not in text
    assert message("overview-stalled", task=SPEC.name) in text
    assert 'data-summary="summary-stalled"' in browser.get("/").text
    assert message("overview-no_blocks") in text


def test_sisters_share_a_seat_and_a_newcomer_waits_for_its_own(
    scenario: Scenario, browser: TestClient
) -> None:
    scenario.set_up_task(approved=(AARE, BIRS, CASSARATE))
    for network, group in ((Network("sister"), 1), (Network("newcomer"), 6)):
        scenario.admit(network, group)
        scenario.approve(network.address)
    assert message("summary-task-waiting", n=1) in visible_text(browser.get("/tasks/1").text)
    scenario.mine(after_s=3600)
    assert message("summary-task-running") in visible_text(browser.get("/tasks/1").text)


def test_older_rounds_are_on_older_pages_each_once(scenario: Scenario, browser: TestClient) -> None:
    scenario.set_up_task(rounds=30)
    with scenario.batched():
        for _ in range(23):
            scenario.request()
            scenario.execute(Pause(task=TASK))
            scenario.execute(Unpause(task=TASK))
    first = browser.get("/tasks/1").text
    older = browser.get("/tasks/1" + re.findall(r'href="(\?before=\d+)"', first)[0]).text
    assert list(map(int, re.findall(r'id="round-(\d+)"', first + older))) == list(range(23, 0, -1))


def test_a_refused_form_keeps_what_was_typed_and_is_in_the_log(
    scenario: Scenario, browser: TestClient
) -> None:
    response = browser.post("/networks/invite", data={"network": "Zürich\0"})
    assert response.status_code == 422
    assert re.search(r'value="Zürich.?"[^>]*aria-invalid="true"', response.text)
    assert message("operation-invite_network") + " an-admin" in visible_text(
        browser.get("/audit?outcome=refused").text
    )


def test_an_invite_gets_the_chosen_group_or_is_refused(scenario: Scenario, browser: TestClient) -> None:
    for group, status in (("seven", 422), ("0", 422), ("7", 200)):
        response = browser.post("/networks/invite", data={"network": "Emme", "group": group})
        assert response.status_code == status
    with scenario.database.read() as unit:
        assert [each.group for each in unit.query(InviteRecord).filter_by(network="Emme")] == [7]


def test_the_log_says_what_a_form_was_about_and_not_what_it_claims(
    scenario: Scenario, browser: TestClient
) -> None:
    scenario.set_up_task()
    scenario.play_round()
    body = json.dumps({"task": 2, "round": 7, "node": DOUBS, "x": "&task=1&first_round=1&records=1&"})
    assert (
        signed_in_client(scenario, create_test_app(scenario), "operator", BIRS)
        .post("/withdrawals/new", content=body)
        .is_success
    )
    text = visible_text(browser.get("/audit").text)
    assert (
        message("operation-report_withdrawal") + " an-operator Operator discharge-codes Birs Hospitals"
        in text
    )


def test_the_task_form_marks_an_invalid_field_and_keeps_the_input(
    scenario: Scenario, browser: TestClient
) -> None:
    scenario.set_up_task()
    add_task_template(scenario, template := task_spec("template"))
    for data in (template.canonical_bytes(), INITIAL_ADAPTER):
        scenario.artifacts.put(sha256_digest(data), [data])
    good = {
        "name": "new",
        "purpose": "Sorts letters.",
        "rounds": "9",
        "min_improvement": "0,25",
        "requested_nodes": [AARE, BIRS, DOUBS],
    }
    assert 'id="waiver"' in browser.get("/tasks/new").text
    assert browser.get(f"/tasks/new?template={template.initial_adapter_digest}").status_code == 422
    for change in (
        {"name": SPEC.name},
        {"name": "my-task"},
        {"purpose": " "},
        {"purpose": "One sentence."},
        {"requested_nodes": []},
        {"requested_nodes": [AARE]},
        {"training_s": "inf"},
        {"min_seats": "9" * 50},
    ):
        refused = browser.post("/tasks/new", data=good | change)
        assert (refused.status_code, 'id="problem"' in refused.text) == (422, True), change
        assert re.search('value="9"[^>]* name="rounds"', refused.text)
        assert set(re.findall(r'name="(name|purpose)" aria-invalid', refused.text)) == change.keys() & {
            "name",
            "purpose",
        }
    assert not re.findall("/council/0x", browser.get("/council").text)
    drafted = browser.post("/tasks/new", data=good, follow_redirects=False).headers["location"]
    terms = browser.get(f"{drafted}/action.json").json()["action"]["call"]["terms"]
    assert (terms["rounds"], terms["min_improvement_micronats"]) == (9, 250_000)


def test_an_upload_is_streamed_verified_and_only_an_admins(scenario: Scenario, browser: TestClient) -> None:
    data = b"&" * 2 * MAX_FORM_BYTES
    path = f"/files/{sha256_digest(data)}"
    operator = signed_in_client(scenario, create_test_app(scenario), "operator", BIRS)
    assert operator.put(path, content=data).status_code == 403
    assert browser.put(path, content=data, headers={"origin": "http://evil.test"}).status_code == 403
    assert browser.put(path, content=data[1:]).status_code == 422
    assert browser.put(path, content=data).status_code == 204
    with scenario.database.read() as unit:
        assert unit[AuditRepository].has_entry("put_artifact", mask_digest(sha256_digest(data)))


def test_an_uploaded_task_with_bad_terms_becomes_no_template(scenario: Scenario, browser: TestClient) -> None:
    spec = task_spec()
    for data in (spec.canonical_bytes(), INITIAL_ADAPTER):
        browser.put(f"/files/{sha256_digest(data)}", content=data)
    for terms in ("{", "[]", '{"rounds": 0}', '{"steps": 1}'):
        refused = browser.post("/tasks/upload", data={"spec": spec.digest, "terms": terms})
        assert (refused.status_code, 'id="problem"' in refused.text) == (422, True), terms
    assert browser.get("/tasks/new").url.path == "/tasks/upload"
    assert browser.post("/tasks/upload", data={"spec": spec.digest}).url.path == "/tasks/new"
    assert browser.get("/tasks/new?term=rounds=0").status_code == 422


def test_the_wallets_checklist_covers_every_value_of_an_admission(scenario: Scenario) -> None:
    scenario.set_up_task()
    app, call = create_test_app(scenario), Admit(node="0x" + "11" * 20, signer="0x" + "22" * 20, group=9)
    drafted = app.state.services[GovernanceActionService].draft_action(call)
    page = signed_in_client(scenario, app, "auditor").get(f"/council/{drafted.action}").text
    checklist = page.partition('id="wallet"')[2].partition("</ul>")[0]
    assert [name for name in dict(call) if f"<code>{name}</code>" not in checklist] == ["kind"]


def test_a_wallets_signature_must_be_a_members_and_come_from_the_hubs_own_page(scenario: Scenario) -> None:
    scenario.set_up_task()
    app = create_test_app(scenario)
    actions, browser = app.state.services[GovernanceActionService], signed_in_client(scenario, app, "auditor")
    drafted = actions.draft_action(Pause(task=TASK))
    path, (member, other) = f"/council/{drafted.action}", map(derive_address, COUNCIL_KEYS[:2])
    form = {"member": member.lower(), "signature": drafted.file.signed(COUNCIL_KEYS[0]).signatures[member]}
    assert 'data-rpc-url=""' in browser.get(path).text, "only the built-in chain's URL is public"
    assert browser.post(path, data=form, headers={"origin": "http://evil.test"}).status_code == 403
    for change in ({"member": other}, {"member": BIRS}, {"signature": "0x1"}):
        assert browser.post(path, data=form | change).status_code == 422, change
    assert actions.get(drafted.action).signed == ()
    assert browser.post(path, data=form).url.path == path
    assert actions.get(drafted.action).signed == (member,)


@pytest.mark.parametrize(
    "path", ["/tasks/0", "/tasks/x", "/tasks/1/rounds/1", "/audit?text=%00", "/networks/0x1"]
)
def test_what_does_not_exist_is_a_page_that_says_so(
    scenario: Scenario, browser: TestClient, path: str
) -> None:
    scenario.set_up_task()
    response = browser.get(path)
    assert (response.status_code, message("error-page-not-found") in response.text) == (404, True)
    assert "content-security-policy" in response.headers


# Translations


def load_messages(language: str) -> dict[str, str]:
    source = (TEXTS_FOLDER / f"{language}.ftl").read_text()
    entries = parse(source).body
    assert not [each for each in entries if isinstance(each, ast.Junk)]
    found = [each for each in entries if isinstance(each, ast.Message) and each.span]
    return {each.id.name: source[each.span.start : each.span.end] for each in found if each.span}


def test_both_languages_have_the_same_texts_with_the_same_values() -> None:
    english, german = (
        {name: set(re.findall(r"\$\w+", text)) for name, text in load_messages(each).items()}
        for each in LANGUAGES
    )
    assert english == german
    tags = {
        tag
        for each in LANGUAGES
        for text in load_messages(each).values()
        for tag in re.findall(r"<[^>]*>", text)
    }
    assert tags == {"<strong>", "</strong>", "<code>", "</code>"}


def test_every_cause_and_state_of_a_task_has_a_text() -> None:
    families = {"wait": WaitCause, "missed-because": AbsenceCause, "state": LifecycleState}
    needed = {f"{prefix}-{each}" for prefix, values in families.items() for each in get_args(values)}
    assert needed - load_messages("en").keys() == set()
    for cause in (*get_args(WaitCause), *get_args(AbsenceCause), *get_args(LocalCause)):
        assert DetailedWait(party="hub", cause=cause).describe()


def test_templates_have_no_words_of_their_own_and_no_text_is_left_over() -> None:
    sources = "\n".join(file.read_text() for file in TEMPLATES.rglob("*.html"))
    bare = re.sub(r"<[^>]*>", "", re.sub(r"\{\{.*?\}\}|\{%.*?%\}|\{#.*?#\}", "", sources, flags=re.DOTALL))
    assert set(re.findall(r"[A-Za-z]{2,}", bare)) == {"Collegium"}
    named = set(re.findall(r'"([\w-]+)"', sources)) | {"unit-", "list-"}
    families = tuple(each for each in named if each.endswith("-"))
    assert [each for each in load_messages("en") if each not in named and not each.startswith(families)] == []


@pytest.mark.parametrize(
    ("header", "language"),
    [
        ("de-CH,de;q=0.9,en;q=0.8", "de"),
        ("fr, en;q=0.5, de;q=0.7", "de"),
        ("de;q=0", "en"),
        ("", "en"),
        ("en,de", "en"),
    ],
)
def test_the_browser_chooses_the_language(header: str, language: str) -> None:
    assert negotiate_language(header) == language


def test_numbers_are_written_as_the_reader_writes_them() -> None:
    shown = [
        [
            t.money(1_250_999 * 10**15),
            t.nats(-2_210_000),
            t.points(-1),
            t.size(6_553_700),
            t.duration(DAY_S + 3_659),
        ]
        for t in map(get_translator, LANGUAGES)
    ]
    assert [[text.replace("\u00a0", " ") for text in each] for each in shown] == [
        ["1,250.99", "−2.210", "0.0", "6.6 MB", "1 day 1 h"],
        ["1.250,99", "−2,210", "0,0", "6,6 MB", "1 Tag 1 Std."],
    ]


@pytest.mark.parametrize(
    ("items", "english", "german"),
    [
        ([], "none", "keine"),
        (["<b>"], "&lt;b&gt;", "&lt;b&gt;"),
        (["{1}", "<b>"], "{1} and &lt;b&gt;", "{1} und &lt;b&gt;"),
        ([1, 2, 3, 4, 5], "1, 2, 3, 4 and 5", "1, 2, 3, 4 und 5"),
        ([1, 2, 3, 4, 5, 6], "1, 2, 3, 4 and 2 more", "1, 2, 3, 4 und 2 weitere"),
    ],
)
def test_lists_are_joined_escaped_and_shortened(items: list[object], english: str, german: str) -> None:
    assert [t.join(items).__html__() for t in map(get_translator, LANGUAGES)] == [english, german]


# Static files and live updates


def test_static_files_are_ours_compressed_and_kept(browser: TestClient) -> None:
    browser.cookies.clear()
    page = browser.get("/login").text
    address = re.search(r'"(/static/vendor/tabler\.css\?v=[0-9a-f]{12})"', page)
    assert address is not None
    response = browser.get(address[1], headers={"accept-encoding": "gzip"})
    assert "immutable" in response.headers["cache-control"]
    assert response.headers["content-encoding"] == "gzip"
    assert response.content == assets.vendor_path("tabler.css").read_bytes()
    plain = browser.get("/static/dashboard.js", headers={"accept-encoding": "identity"})
    assert plain.headers["cache-control"] == "no-cache"
    assert plain.content == (assets.STATIC_FOLDER / "dashboard.js").read_bytes()
    assert gzip.compress(plain.content) != plain.content


def test_only_known_files_are_served(browser: TestClient) -> None:
    for name in (
        "..%2ftranslator.py",
        "%2e%2e/translator.py",
        "package.json",
        "vendor/idiomorph.js.map",
        "vendor/..%2f..%2fpackage.json",
    ):
        assert browser.get(f"/static/{name}").status_code == 404, name


@pytest.mark.parametrize(("is_allowed", "text"), [(True, ["data: changed\n\n"]), (False, [])])
def test_the_stream_tells_of_a_burst_once_and_ends_with_the_session(
    scenario: Scenario, is_allowed: bool, text: list[str]
) -> None:
    scenario.set_up_task()

    async def follow() -> list[str]:
        reader = Principal("reader", "auditor", 1 << 40, token=1)
        feed = EventFeed(scenario.database, lambda principals: principals if is_allowed else ())
        lines = stream_changes(feed.follow(0, reader))
        assert "retry:" in await anext(lines)
        async with asyncio.timeout(30):
            return [line for line in [await anext(lines, "")] if line]

    assert asyncio.run(follow()) == text
