"""What holds for every page: who sees what, what it costs, and that nothing from outside becomes markup."""

import asyncio
import gzip
import html
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from fastapi import FastAPI
from fastapi.routing import APIRoute
from fastapi.testclient import TestClient
from fluent.syntax import ast, parse

from contracts.api.identity import Role
from contracts.digests import sha256_digest
from contracts.protocol import events
from contracts.protocol.phase import Phase
from contracts.protocol.terms import DAY_S
from orchestrator import dashboard
from orchestrator.chain.projection.names import NameRepository
from orchestrator.dashboard import assets, live
from orchestrator.dashboard.translator import LANGUAGES, TEXTS_FOLDER, get_translator, negotiate_language
from orchestrator.database.alerts.tables import AlertRecord
from orchestrator.events.feed import EventFeed
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.tokens import TokenService
from orchestrator.rounds.absences.tables import AbsenceNote
from orchestrator.rounds.comments.service import CommentRequest, CommentService
from orchestrator.rounds.flower.tables import FlowerRunRecord
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal
from tests.browser import pictures
from tests.support.dashboard_scenario import (
    AARE,
    BIRS,
    CASSARATE,
    DOUBS,
    NAMES,
    SPEC,
    TASK,
    Scenario,
    create_test_app,
    digest,
    signed_in_client,
    visible_text,
)
from tests.support.dashboard_showcase import PAGES, add_task_template, operator_principal, populate_showcase
from tests.support.databases import statements
from tests.support.orchestrator_rig import INITIAL_ADAPTER, task_spec
from tests.support.postgresql_pool import DatabasePool

MAX_STATEMENTS = 15
JARGON = re.compile(
    r"\b(gas|blocks?|chain|digest|nonce|micronats|proposers?|voters?|adapter)\b|0x[0-9a-fA-F]{9}", re.I
)
TEMPLATES = TEXTS_FOLDER.with_name("templates")


@dataclass
class Showcase:
    story: Scenario
    app: FastAPI
    action: str

    def browser(self, role: Role, node: str = BIRS) -> TestClient:
        return signed_in_client(self.story, self.app, role, node if role == "operator" else None)

    def pages(self) -> Iterator[tuple[str, TestClient, str]]:
        browsers = {role: self.browser(role) for role in {each.role for each in PAGES}}
        return ((each.name, browsers[each.role], each.path.format(action=self.action)) for each in PAGES)


def told(story: Scenario) -> Showcase:
    app = create_test_app(story)
    return Showcase(story, app, populate_showcase(story, app))


@pytest.fixture(scope="module")
def showcase(tmp_path_factory: pytest.TempPathFactory, postgresql_pool: DatabasePool) -> Iterator[Showcase]:
    """Only to be read. On PostgreSQL: all other tests of the dashboard are on SQLite."""
    server = postgresql_pool.server
    name = server.create_database(postgresql_pool.template)
    story = Scenario(tmp_path_factory.mktemp("showcase"), server.url(name))
    yield told(story)
    story.database.close()
    server.drop_database(name)


@pytest.fixture
def browser(story: Scenario) -> TestClient:
    return signed_in_client(story, create_test_app(story), "admin")


def test_every_page_is_cheap_plain_and_without_inline_code(showcase: Showcase) -> None:
    for name, browser, path in showcase.pages():
        with statements(showcase.story.database) as sent:
            answer = browser.get(path)
        assert answer.status_code == 200, name
        assert len(sent) <= MAX_STATEMENTS, name
        assert "unsafe" not in answer.headers["content-security-policy"]
        assert not re.search(r"<script(?![^>]*src=)|<style|\sstyle=|\son[a-z]+=", answer.text), name
        unfolded = re.sub(r"<details.*?</details>|<code>.*?</code>", "", answer.text, flags=re.DOTALL)
        assert not JARGON.findall(visible_text(unfolded)), name


@pytest.mark.parametrize("role", ["admin", "auditor", "operator"])
def test_no_link_leads_to_a_refusal(showcase: Showcase, role: Role) -> None:
    browser, seen, waiting = showcase.browser(role), {"/"}, ["/"]
    while waiting:
        answer = browser.get(path := waiting.pop())
        assert answer.status_code == 200, path
        links = set(map(html.unescape, re.findall(r'<a [^>]*href="(/[^"]*)"', answer.text))) - seen
        seen |= links
        # The story's models are digests without files.
        waiting += [each for each in links if not each.endswith((".safetensors", ".zip", ".jsonl"))]
    assert len(seen) > 25


def test_an_operator_learns_nothing_private_of_other_networks(showcase: Showcase) -> None:
    private = (
        "Doubs West",
        "Aare General",
        "Power cut",
        "no structured reports",
        "Emme Clinics asks",
        "13.1",
    )
    paths = [path for _, _, path in showcase.pages()] + [f"/networks/{node}" for node in NAMES]
    admin, other = showcase.browser("admin"), showcase.browser("operator", "0x" + "55" * 20)
    for reader, is_told in ((admin, True), (other, False)):
        seen = " ".join(reader.get(path).text for path in paths)
        assert {each: each in seen for each in private} == dict.fromkeys(private, is_told)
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
        "collegium_session", SessionService(showcase.story.database, showcase.story).open(narrowed)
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
    story, browser = showcase.story, showcase.browser("admin")
    operator = Principal(f"operator of {BIRS}", "operator", 1 << 40, BIRS)
    browser.cookies.set("collegium_session", SessionService(story.database, story).open(operator))
    assert f"The key of {NAMES[BIRS]}" in visible_text(browser.get("/").text)


def test_the_first_page_and_the_api_say_the_same(showcase: Showcase) -> None:
    token = TokenService(showcase.story.database, showcase.story).issue("admin", "a program")
    found = showcase.browser("admin").get("/v1/overview", headers={"authorization": f"Bearer {token}"}).json()
    kinds = [each["kind"] for each in (*found["decisions"], *found["problems"])]
    assert kinds == ["fine", "action", "approvals", "enrolment", "withdrawal", "site", "certificate"]
    assert re.findall(r'<li id="([a-z]+)-', showcase.browser("admin").get("/").text) == kinds[:5]


@pytest.mark.parametrize(
    ("query", "count"),
    [
        ("text=OFFICE+(passkey", 5),
        ("text=declared+its+hosp", 4),
        ("text=%25", 0),
        ("text=birs+hosp&outcome=done", 2),
        ("text=radiology&outcome=done", 2),
        (f"node={BIRS}&role=operator&outcome=done", 2),
        ("task=2&text=&outcome=done", 2),
        ("since=2026-11-18&until=2026-11-18&outcome=done", 12),
        ("until=2026-11-17", 0),
        ("before=3&outcome=done", 2),
    ],
)
def test_the_log_is_searched(showcase: Showcase, query: str, count: int) -> None:
    numbers = re.findall(r'id="row-(\d+)"', showcase.browser("auditor").get(f"/audit?{query}").text)
    assert len(numbers) == count
    assert numbers == sorted(numbers, key=int, reverse=True)


def test_nothing_from_outside_becomes_markup(story: Scenario) -> None:
    hostile = "<i x='\">{ $n }"
    showcase = told(story)
    with story.database.write() as unit:
        for subject in (*NAMES, SPEC.digest):
            unit[NameRepository].set_name(subject, hostile)
        unit[SpecRepository].upsert(SPEC.digest, hostile)
        unit.add(AlertRecord("disk", hostile))
    comments, said = showcase.app.state.services[CommentService], CommentRequest(reason=hostile)
    comments.decline(operator_principal(BIRS), 2, BIRS, said)
    comments.comment_on_fault(operator_principal(BIRS), "explained", (TASK, 3, BIRS), said)
    pages = [browser.get(path).text for _, browser, path in showcase.pages()]
    assert not any("<i x" in each or "x='\"" in each for each in pages)
    assert sum(hostile in visible_text(each) for each in pages) > 15


def test_no_page_names_an_update_before_its_seal_is_opened(story: Scenario, browser: TestClient) -> None:
    story.found()
    story.request(1)
    story.draw(1)
    story.propose(1, AARE)
    paths, secret = ("/", "/tasks/1", "/tasks/1/rounds/1", "/ledger"), digest(f"adapter 1 {AARE}")
    assert not any(secret[2:10] in browser.get(path).text for path in paths)
    story.open(1, [AARE])
    assert secret in browser.get("/tasks/1/rounds/1").text


def test_a_file_is_given_only_when_the_chain_names_it(story: Scenario) -> None:
    story.found()
    story.artifacts.put(sealed := sha256_digest(b"sealed"), [b"sealed"])
    browser = signed_in_client(story, create_test_app(story), "operator", BIRS)
    assert browser.get(f"/files/{sealed}/adapter.safetensors").status_code == 403
    assert browser.get(f"/files/{SPEC.digest}/task.json").content == SPEC.canonical_bytes()


def test_another_model_is_not_taken_for_the_federated_one(story: Scenario, browser: TestClient) -> None:
    story.found()
    story.play_round(1)
    story.evaluate(1, 270, name="alone", digest=digest("a network alone"))
    assert "90.0" not in browser.get("/tasks/1").text + browser.get("/tasks").text
    story.evaluate(1, 150)
    assert "50.0" in browser.get("/tasks").text


def test_what_holds_a_round_up_is_said(story: Scenario, browser: TestClient) -> None:
    story.found()
    story.request(1)
    story.draw(1)
    with story.database.write() as unit:
        unit.add(AbsenceNote(TASK, 1, Phase.TRAINING, DOUBS, "policy_refused", story.time_unix_s))
        unit.add(FlowerRunRecord(TASK, 1, story.time_unix_s, "out of memory", status="failed"))
    assert "own rules do not allow this work" in visible_text(browser.get("/tasks/1/rounds/1").text)
    assert "has stopped The hub starts it again. out of memory" in visible_text(browser.get("/").text)
    with story.database.write() as unit:
        unit.add(FlowerRunRecord(TASK, 1, story.time_unix_s, status="running"))
    story.time_unix_s += 700
    said = visible_text(browser.get("/").text)
    assert ("out of memory" in said, "is overdue" in said, "hears nothing" in said) == (False, True, True)


def test_sisters_share_a_seat_and_a_newcomer_waits_for_its_own(story: Scenario, browser: TestClient) -> None:
    story.found(approved=(AARE, BIRS, CASSARATE))
    for node, group in (("0x" + "55" * 20, 1), ("0x" + "66" * 20, 6)):
        story.happen(events.NodeAdmitted(node, node, group, story.time_unix_s))
        story.approve(node)
    assert "One more network has to take part" in visible_text(browser.get("/tasks/1").text)
    story.happen(after_s=3600)
    assert "The next round begins by itself" in visible_text(browser.get("/tasks/1").text)


def test_older_rounds_are_on_older_pages_each_once(story: Scenario, browser: TestClient) -> None:
    story.found(rounds=30)
    with story.at_once():
        for number in range(1, 24):
            story.request(number)
            story.close(number, Phase.ABORTED)
    first = browser.get("/tasks/1").text
    older = browser.get("/tasks/1" + re.findall(r'href="(\?before=\d+)"', first)[0]).text
    assert list(map(int, re.findall(r'id="round-(\d+)"', first + older))) == list(range(23, 0, -1))


def test_a_refused_form_keeps_what_was_typed_and_is_in_the_log(story: Scenario, browser: TestClient) -> None:
    answer = browser.post("/networks/invite", data={"network": "Zürich\0"})
    assert answer.status_code == 422
    assert re.search(r'value="Zürich.?"[^>]*aria-invalid="true"', answer.text)
    assert "Invited a network an-admin" in visible_text(browser.get("/audit?outcome=refused").text)


def test_the_log_says_what_a_form_was_about_and_not_what_it_claims(
    story: Scenario, browser: TestClient
) -> None:
    story.found()
    story.play_round(1)
    body = json.dumps({"task": 2, "round": 7, "node": DOUBS, "x": "&task=1&first_round=1&records=1&"})
    assert (
        signed_in_client(story, create_test_app(story), "operator", BIRS)
        .post("/withdrawals/new", content=body)
        .is_success
    )
    said = visible_text(browser.get("/audit").text)
    assert "Reported a withdrawn consent an-operator Operator discharge-codes Birs Hospitals" in said


def test_a_draft_goes_back_to_the_step_with_its_fault(story: Scenario, browser: TestClient) -> None:
    def send(step: str, draft: object, go: str = "next", **fields: object) -> str:
        answer = browser.post(
            "/tasks/new", data={"step": step, "go": go, "draft": json.dumps(draft), **fields}
        )
        assert answer.status_code in (200, 422)
        return answer.text

    story.found()
    add_task_template(story, template := task_spec())
    for data in (template.canonical_bytes(), INITIAL_ADAPTER):
        story.artifacts.put(sha256_digest(data), [data])
    good = {
        "name": "new",
        "min_seats": 3,
        "task_template": template.digest,
        "kind": "choices",
        "labels": ["a", "b"],
    }
    assert "another task has it already" in send("model", good, name=SPEC.name, task_template=template.digest)
    assert "two are alike" in send("terms", good | {"labels": ["a", "a "]}, "create")
    assert "a round needs more" in send("networks", good)
    assert "a round needs more" in send("networks", good, asked=[AARE])
    assert 'name="step" value="model"' in send("records", good, "back", labels="")
    for step in ("model", "records", "training", "rounds", "networks", "terms"):
        for odd in (5, {"a": [1]}, [None], float("inf"), 10**41):
            send(step, dict.fromkeys(("name", "kind", "training_s", "task_template"), odd), "back")
    for name in ("requested_nodes", "labels", "fault-too_small"):
        assert "no form of a new task" in send("terms", good | {name: 5}, "back")
    assert not re.findall("/council/0x", browser.get("/council").text)


@pytest.mark.parametrize(
    "path", ["/tasks/0", "/tasks/x", "/tasks/1/rounds/1", "/audit?text=%00", "/networks/0x1"]
)
def test_what_does_not_exist_is_a_page_that_says_so(story: Scenario, browser: TestClient, path: str) -> None:
    story.found()
    answer = browser.get(path)
    assert (answer.status_code, "There is nothing here" in answer.text) == (404, True)
    assert "content-security-policy" in answer.headers


# The texts


def messages(language: str) -> dict[str, str]:
    source = (TEXTS_FOLDER / f"{language}.ftl").read_text()
    entries = parse(source).body
    assert not [each for each in entries if isinstance(each, ast.Junk)]
    found = [each for each in entries if isinstance(each, ast.Message) and each.span]
    return {each.id.name: source[each.span.start : each.span.end] for each in found if each.span}


def test_both_languages_have_the_same_texts_with_the_same_values() -> None:
    english, german = (
        {name: set(re.findall(r"\$\w+", text)) for name, text in messages(each).items()} for each in LANGUAGES
    )
    assert english == german
    tags = {
        tag for each in LANGUAGES for text in messages(each).values() for tag in re.findall(r"<[^>]*>", text)
    }
    assert tags == {"<strong>", "</strong>", "<code>", "</code>"}


def test_templates_have_no_words_of_their_own_and_no_text_is_left_over() -> None:
    sources = "\n".join(file.read_text() for file in TEMPLATES.rglob("*.html"))
    bare = re.sub(r"<[^>]*>", "", re.sub(r"\{\{.*?\}\}|\{%.*?%\}|\{#.*?#\}", "", sources, flags=re.DOTALL))
    assert set(re.findall(r"[A-Za-z]{2,}", bare)) == {"Collegium"}
    named = set(re.findall(r'"([\w-]+)"', sources)) | {"unit-", "list-"}
    families = tuple(each for each in named if each.endswith("-"))
    assert [each for each in messages("en") if each not in named and not each.startswith(families)] == []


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
            t.gain(-2_210_000),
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


def test_the_pictures_are_current() -> None:
    assert pictures.MADE_FROM.read_text().strip() == pictures.sources_digest(), "run `make pictures`"
    assert {each.name for each in PAGES} <= {file.stem for file in pictures.FOLDER.glob("*.png")}


# Files and the stream


def test_static_files_are_ours_compressed_and_kept(browser: TestClient) -> None:
    browser.cookies.clear()
    page = browser.get("/login").text
    address = re.search(r'"(/static/vendor/tabler\.css\?v=[0-9a-f]{12})"', page)
    assert address is not None
    answer = browser.get(address[1], headers={"accept-encoding": "gzip"})
    assert "immutable" in answer.headers["cache-control"]
    assert answer.headers["content-encoding"] == "gzip"
    assert answer.content == assets.vendor_path("tabler.css").read_bytes()
    plain = browser.get("/static/dashboard.js", headers={"accept-encoding": "identity"})
    assert plain.headers["cache-control"] == "no-cache"
    assert plain.content == (assets.STATIC_FOLDER / "dashboard.js").read_bytes()
    assert gzip.compress(plain.content) != plain.content


def test_only_known_files_are_served(browser: TestClient) -> None:
    for name in (
        "..%2fwords.py",
        "%2e%2e/words.py",
        "package.json",
        "vendor/echarts.js.map",
        "vendor/..%2f..%2fpackage.json",
    ):
        assert browser.get(f"/static/{name}").status_code == 404, name


@pytest.mark.parametrize(("is_allowed", "said"), [(True, ["data: changed\n\n"]), (False, [])])
def test_the_stream_tells_of_a_burst_once_and_ends_with_the_session(
    story: Scenario, is_allowed: bool, said: list[str]
) -> None:
    story.found()

    async def follow() -> list[str]:
        reader = Principal("reader", "auditor", 1 << 40, token=1)
        feed = EventFeed(story.database, lambda principals: principals if is_allowed else ())
        lines = live.stream_changes(feed.follow(0, reader))
        assert "retry:" in await anext(lines)
        async with asyncio.timeout(30):
            return [line for line in [await anext(lines, "")] if line]

    assert asyncio.run(follow()) == said
