"""What the pages say in every state of a task, and what a browser may do with them."""

import asyncio
import gzip
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from fastapi.testclient import TestClient
from sqlalchemy import Engine, event

from contracts import events
from contracts.absence import AbsenceReason
from contracts.messages import BROKEN_SCORE, UNAVAILABLE_SCORE
from contracts.orders import Admit, Order, OrderFile
from contracts.phase import Phase
from orchestrator.absences.tables import AbsenceNote
from orchestrator.access.principal import Principal
from orchestrator.dashboard import live, pages
from orchestrator.dashboard.live import PANELS, panel_stream
from orchestrator.events.feed import EventFeed
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.identity.tokens import TokenService
from orchestrator.projection.names import NameRepository
from tests.integration.dashboard_story import (
    AARE,
    APPEAL_S,
    BIRS,
    CASSARATE,
    DEPLOYMENT,
    DOUBS,
    FINE,
    HONEST,
    MEMBER_KEYS,
    NAMES,
    POISONED,
    START_UNIX_S,
    TASK,
    TERMS,
    TOKEN,
    WITHOUT_BIRS,
    Story,
    address,
    auditors_browser,
    digest,
    words,
)


@pytest.fixture
def browser(story: Story, tmp_path: Path) -> TestClient:
    return auditors_browser(story, tmp_path)


def _panel(browser: TestClient, name: str) -> str:
    answer = browser.get(f"/tasks/{TASK}/panels/{name}")
    assert answer.status_code == 200, answer.text
    return words(answer.text)


def test_without_a_task_the_first_page_says_so(browser: TestClient) -> None:
    answer = browser.get("/")
    assert answer.status_code == 200
    assert "There is no task yet" in answer.text


def test_the_first_page_leads_to_the_newest_task(story: Story, browser: TestClient) -> None:
    story.found()
    assert browser.get("/").headers["location"] == f"/tasks/{TASK}"


def test_a_new_task_shows_what_it_waits_for_and_invents_nothing(story: Story, browser: TestClient) -> None:
    story.found(approved=(AARE, BIRS))
    decisions = _panel(browser, "decisions")
    assert "2 of 4 seats that a round needs are taken" in decisions
    assert "Cassarate: not approved. Doubs: not approved." in decisions
    header = _panel(browser, "header")
    assert "Waiting for seats" in header
    assert "Time left —" in header
    assert "Accuracy — not measured yet" in header
    assert "Rounds played 0 of 3" in header
    assert "No round was requested yet" in _panel(browser, "rounds")
    assert "Nobody has points yet" in _panel(browser, "points")
    assert "No model of this task was tested yet" in _panel(browser, "accuracy")
    assert _panel(browser, "nodes").count("not approved") == 2


def test_sisters_share_a_seat_and_a_newcomer_waits_for_its_own(story: Story, browser: TestClient) -> None:
    story.found(approved=(AARE, BIRS, CASSARATE))
    for node, group, seats in ((address(55), 1, "Waiting for seats"), (address(66), 5, "Between rounds")):
        story.happen(events.NodeAdmitted(node, node, group, story.time_unix_s))
        story.approve(node)
        decisions = _panel(browser, "decisions")
        assert "3 of 4 seats" in decisions
        assert f"{node[-4:]}: in its notice period" in decisions
        story.happen(after_s=TERMS.notice_s)
        assert seats in _panel(browser, "header")
    assert "Nothing waits for your decision" in _panel(browser, "decisions")


def test_an_order_waits_until_enough_have_signed(story: Story, browser: TestClient) -> None:
    story.seat_council()
    admin = {"Authorization": f"Bearer {TokenService(story.records, story).issue('admin', 'an-admin')}"}
    order = Order.draft(
        Admit(node=address(77), signer=address(77), group=7), DEPLOYMENT, expiry_unix_s=START_UNIX_S + 600
    )

    def sign(key: bytes) -> None:
        file = OrderFile(order=order).signed(key)
        answer = browser.post("/v1/orders", json=file.model_dump(mode="json"), headers=admin)
        assert answer.is_success, answer.text

    sign(MEMBER_KEYS[0])
    waits = f"An order waits for the council: 1 of 2 signatures {order.sentences()[0]}"
    assert waits in words(browser.get("/").text)
    assert waits in words(browser.get("/ledger").text)
    story.found()
    assert f"council fetch {order.digest}" in _panel(browser, "decisions")
    sign(MEMBER_KEYS[1])
    assert "Nothing waits" in _panel(browser, "decisions")


def test_no_page_shows_an_adapter_before_its_seal_is_opened(story: Story, browser: TestClient) -> None:
    story.found()
    story.request(1)
    assert "waiting for the draw" in _panel(browser, "rounds")
    story.draw(1)
    story.propose(1, AARE)
    story.propose(1, DOUBS)
    story.time_unix_s += 1
    rounds = _panel(browser, "rounds")
    assert "2 of 3 proposals sealed" in rounds
    assert "Draw 2 s Training 59 s Opening — to come" in rounds
    assert "Aare sealed Cassarate — still training" in rounds
    adapter = digest(f"adapter 1 {AARE}")
    assert adapter not in browser.get(f"/tasks/{TASK}").text + browser.get("/ledger").text
    story.open(1, (AARE,))
    assert adapter in browser.get(f"/tasks/{TASK}").text
    assert "1 of 2 seals opened" in _panel(browser, "rounds")
    story.close(1, Phase.ABORTED)
    rounds = _panel(browser, "rounds")
    assert "stopped in the phase Opening" in rounds
    assert "Committing — not reached" in rounds
    assert "before the tally Cassarate — nothing came in time Doubs — sealed, and never opened" in rounds
    assert "Birs — not asked" in rounds


def test_an_open_round_shows_its_phase_its_deadline_and_who_voted(story: Story, browser: TestClient) -> None:
    story.found()
    story.train(1)
    story.commit(1, (AARE, BIRS, DOUBS))
    rounds = _panel(browser, "rounds")
    assert "3 of 4 voters committed" in rounds
    assert "Cassarate — waiting" in rounds
    story.reveal(1, {BIRS: HONEST[BIRS]})
    story.time_unix_s += 9
    header = browser.get(f"/tasks/{TASK}/panels/header").text
    assert f'data-seconds-left="{TERMS.revealing_s - 10}"' in header
    assert "1 Revealing 2 more" in words(header)
    assert "1 proposer voter Birs" in _panel(browser, "nodes")
    rounds = _panel(browser, "rounds")
    assert "1 of 3 votes revealed" in rounds
    assert "Birs revealed +0.113 +0.041 +0.248" in rounds
    assert "Aare committed own — —" in rounds
    assert "Cassarate absent" in rounds
    assert rounds.count("the vote is not over") == 3
    assert "proposal 282,630 in all 494,975" in rounds


def test_each_standing_and_each_rejection_says_why(story: Story, browser: TestClient) -> None:
    story.found()
    scores = dict.fromkeys((AARE, BIRS, CASSARATE), (BROKEN_SCORE, UNAVAILABLE_SCORE, 5_000))
    with story.at_once():
        for number, given in ((1, scores), (2, HONEST)):
            story.train(number)
            story.commit(number)
            story.reveal(number, given)
            story.tally(number, given)
            if given is scores:
                story.close(number, Phase.REJECTED)
        story.attest(2, (AARE,))
    rounds = _panel(browser, "rounds")
    assert "0 of 3 proposals accepted" in rounds
    assert "Birs revealed broken no bytes +0.005" in rounds
    assert "Doubs not revealed" in rounds
    assert "Aare is left out: no voter who got the file could use it" in rounds
    assert "Cassarate is left out: too few voters scored it" in rounds
    assert "Doubs is left out: its proposer was to vote too" in rounds
    assert "3 of 3 proposals accepted, 1 of 4 voters attested" in rounds
    story.close(2, Phase.REJECTED)
    rounds = _panel(browser, "rounds")
    assert rounds.count("not attested as better") == 1
    assert rounds.count("none came") == 3


def test_a_voided_round_keeps_its_model_and_loses_its_points(story: Story, browser: TestClient) -> None:
    story.found()
    story.play_round(1)
    story.evaluate(1, 49)
    story.happen(events.RoundVoided(TASK, 1))
    assert "Final points voided" in _panel(browser, "rounds")
    assert "Aare 0.0" in _panel(browser, "points")
    assert "Accuracy 16.3 %" in _panel(browser, "header")


def test_events_are_sentences_and_an_odd_one_breaks_nothing(story: Story, browser: TestClient) -> None:
    story.found(pool=900 * TOKEN)
    story.play_round(1)
    story.evaluate(1, 49)
    said = _panel(browser, "events")
    assert "900.00 tokens were added to the pool" in said
    assert "Round 1: 3 of 3 proposals accepted" in said
    assert said.count("final") == 1
    assert not re.search(r"—|[a-z]\.[a-z]", said)
    with story.records.write() as unit:
        unit[StreamRepository].append(Announcement("oven.{opened}"), story.time_unix_s)
    assert "oven.{opened}" in _panel(browser, "events")


def test_a_final_round_shows_effects_votes_aggregate_and_points(story: Story, browser: TestClient) -> None:
    story.found()
    story.evaluate(0, 21)
    story.play_round(1, POISONED)
    story.evaluate(1, 49)
    rounds = _panel(browser, "rounds")
    assert "2 of 3 proposals accepted" in rounds
    assert re.search(r"Aare 0x\w+…\w+ \+0\.113 accepted", rounds)
    assert re.search(r"Doubs 0x\w+…\w+ −2\.210 refused", rounds)
    assert "Points Aare +483.5 Birs +100.0 Cassarate +259.9 Doubs −454.3" in rounds
    html = browser.get(f"/tasks/{TASK}/panels/rounds").text
    assert digest("aggregate 1") in html
    assert "The adapter of Doubs is left out: it harms more than the terms tolerate." in rounds
    accuracy = _panel(browser, "accuracy")
    assert "Base model 7.0 %" in accuracy
    assert "Round 1 16.3 % 11.3 % to 21.8 % 49 of 300" in accuracy
    assert "16.3 % from 7.0 %" in _panel(browser, "header")
    assert "Aare +483.5 Cassarate +259.9 Birs +100.0 Doubs −454.3" in _panel(browser, "points")


def test_another_model_is_not_taken_for_the_federated_one(story: Story, browser: TestClient) -> None:
    story.found()
    story.play_round(1)
    story.evaluate(1, 120, name="alone: Aare", what=digest("another adapter"))
    html = browser.get(f"/tasks/{TASK}/panels/accuracy").text
    assert "alone: Aare" in html
    assert "chart-accuracy" not in html
    assert "not measured yet" in _panel(browser, "header")


def test_what_goes_wrong_is_said(story: Story, browser: TestClient) -> None:
    story.found()
    story.request(1)
    story.draw(1)
    story.refuse_attestation(1, BIRS)
    assert "Attestation of Birs in round 1: WrongPhase" in _panel(browser, "decisions")
    story.time_unix_s += TERMS.training_s + 60
    decisions = _panel(browser, "decisions")
    assert "Round 1 is past its deadline" in decisions
    assert "The chain has gone silent" in decisions
    assert "over" in _panel(browser, "header")


def test_who_did_not_take_part_stands_on_the_round_with_the_reason(story: Story, browser: TestClient) -> None:
    story.found()
    story.request(1)
    story.draw(1)
    story.propose(1, AARE)
    noted = [
        AbsenceNote(TASK, 1, Phase.TRAINING.value, DOUBS, AbsenceReason.POLICY_REFUSED, story.time_unix_s),
        AbsenceNote(TASK, 1, Phase.TRAINING.value, CASSARATE, AbsenceReason.NO_ANSWER, story.time_unix_s),
    ]
    with story.records.write() as unit:
        unit.add_all(noted)
    refused = "Doubs , training: a hospital's own policy does not allow this work (since"
    unanswered = "Cassarate , training: its node was asked and gave no answer"
    # Who is still at work is nobody to speak of.
    assert refused in _panel(browser, "rounds")
    assert unanswered not in _panel(browser, "rounds")
    story.open(1, (AARE,))
    story.commit(1, (AARE, DOUBS))
    story.enter(1, Phase.ABORTED, after_s=TERMS.committing_s)
    said = _panel(browser, "rounds")
    assert refused in said
    assert unanswered in said
    assert "Birs , committing: nothing came, and the hub does not know why" in said


def test_a_task_without_money_has_faults_and_no_word_of_money(story: Story, browser: TestClient) -> None:
    story.found()
    story.play_round(1, WITHOUT_BIRS)
    assert "Faults Birs committed and did not reveal" in _panel(browser, "rounds")
    assert "Round 1: Birs committed and did not reveal" in _panel(browser, "events")
    said = " ".join([*(_panel(browser, name) for name in PANELS), words(browser.get("/ledger").text)])
    assert not re.search("token|pool|collateral|fine|paid|worth", said.lower())


def test_money_is_shown_and_a_fine_with_what_can_be_done_about_it(story: Story, browser: TestClient) -> None:
    story.found(pool=900 * TOKEN)
    story.play_round(1)
    story.happen(events.Claimed(TASK, 2, BIRS, 20 * TOKEN))
    assert "Pool 900.00" in _panel(browser, "header")
    assert "Birs +100.0 30.00 20.00" in _panel(browser, "points")
    for number in (2, 3):
        story.play_round(number, WITHOUT_BIRS)
        story.fine(number, BIRS)
    assert f"council draft waive task=1 round=2 node={BIRS}" in _panel(browser, "decisions")
    assert "Birs committed and did not reveal; fined 50.00 in appeal" in _panel(browser, "rounds")
    story.happen(events.Waived(TASK, 2, BIRS, FINE))
    assert "950.00" in _panel(browser, "nodes")
    assert _panel(browser, "decisions").count("Birs is fined") == 1
    story.happen(events.TaskEnded(TASK, story.time_unix_s), after_s=APPEAL_S)
    assert "Nothing waits" in _panel(browser, "decisions")
    assert "All rounds done" in _panel(browser, "header")


def test_a_paused_task_is_a_decision_until_it_ends(story: Story, browser: TestClient) -> None:
    story.found()
    story.happen(events.TaskPauseChanged(TASK, True), events.NodeDismissed(DOUBS))
    assert "collegium task unpause --task 1" in _panel(browser, "decisions")
    assert "Paused" in _panel(browser, "header")
    assert "Doubs dismissed" in _panel(browser, "nodes")
    story.happen(events.TaskEnded(TASK, story.time_unix_s))
    assert "Expired" in _panel(browser, "header")
    assert "unpause" not in _panel(browser, "decisions")
    story.happen(events.TaskCancelled(TASK))
    assert "Cancelled" in _panel(browser, "header")


def test_a_refused_message_of_a_closed_round_needs_no_decision(story: Story, browser: TestClient) -> None:
    story.found()
    story.play_round(1)
    story.refuse_attestation(1, BIRS)
    assert "Nothing waits for your decision" in _panel(browser, "decisions")


def test_a_task_says_what_its_first_round_still_lacks(story: Story, browser: TestClient) -> None:
    story.found(pool=0, not_before_unix_s=START_UNIX_S + 600)
    assert "The task has not begun" in _panel(browser, "decisions")
    story.happen(after_s=600)
    assert "A seat needs its collateral" in _panel(browser, "decisions")
    assert "The pool is empty" in _panel(browser, "decisions")


def test_a_name_from_outside_cannot_become_markup(story: Story, browser: TestClient) -> None:
    story.found(pool=TOKEN)
    story.play_round(1, WITHOUT_BIRS)
    story.fine(1, BIRS)
    story.evaluate(1, 49, name="<script>")
    with story.records.write() as unit:
        unit[NameRepository].set_name(BIRS, '<script>alert(1)</script>" onload="x')
    for name in PANELS:
        html = browser.get(f"/tasks/{TASK}/panels/{name}").text
        assert "<script" not in html
        assert 'onload="x' not in html


def test_the_page_is_whole_and_carries_no_inline_script_or_style(story: Story, browser: TestClient) -> None:
    story.found()
    story.play_round(1)
    answer = browser.get(f"/tasks/{TASK}")
    assert answer.status_code == 200
    for name in PANELS:
        assert f'id="panel-{name}"' in answer.text
    assert " ".join(TERMS.sentences()) in words(answer.text)
    assert not re.search(r"<script(?![^>]*\bsrc=)[^>]*>", answer.text)
    assert not re.search(r"\sstyle=|<style|\son\w+=", answer.text)
    assert "http://" not in answer.text.replace("http://www.w3.org", "")
    assert "https://" not in answer.text
    policy = answer.headers["content-security-policy"]
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy
    assert answer.headers["cache-control"] == "no-store"


def test_the_stream_starts_where_the_page_was_read(story: Story, browser: TestClient) -> None:
    story.found()
    last_id = EventFeed(story.records).last_event_id()
    assert f"/tasks/{TASK}/stream?after={last_id}" in browser.get(f"/tasks/{TASK}").text


def _abort(story: Story, numbers: range) -> None:
    with story.at_once():
        for number in numbers:
            story.request(number)
            story.close(number, Phase.ABORTED)


def test_a_page_costs_no_more_however_often_rounds_are_replayed(story: Story, browser: TestClient) -> None:
    statements: list[object] = []

    def note(*arguments: object) -> None:
        statements.append(arguments)

    story.found()
    costs = []
    event.listen(Engine, "before_cursor_execute", note)
    try:
        for numbers in (range(1, 21), range(21, 91)):
            _abort(story, numbers)
            browser.get("/")
            statements.clear()
            page = browser.get(f"/tasks/{TASK}").text
            costs.append((len(statements), page.count("<")))
    finally:
        event.remove(Engine, "before_cursor_execute", note)
    assert costs[0] == costs[1]
    assert "Rounds played 0 of 3 90 aborted" in words(page)
    assert "90 Aborted 3 more" in words(page)


def test_many_rounds_show_the_newest_and_a_way_to_the_rest(story: Story, browser: TestClient) -> None:
    story.found()
    _abort(story, range(1, 11))
    newest = browser.get(f"/tasks/{TASK}").text
    assert 'id="round-10"' in newest
    assert 'id="round-1"' not in newest
    assert '"?before=3#title-rounds">2 earlier rounds' in newest
    assert "The newest rounds" not in newest
    for before, shown in ((3, range(2, 0, -1)), (10, range(9, 1, -1))):
        page = browser.get(f"/tasks/{TASK}?before={before}").text
        assert [int(number) for number in re.findall(r'id="round-(\d+)"', page)] == list(shown)
        assert f"panels/rounds?before={before}" in page
        assert "The newest rounds" in page


def test_what_does_not_exist_is_a_page_that_says_so(story: Story, browser: TestClient) -> None:
    story.found()
    for path in ("7", "0", "x", "1/panels/oven", "7/panels/header", f"1/stream?after={1 << 63}"):
        answer = browser.get(f"/tasks/{path}")
        assert answer.status_code == 404, path
        assert "There is nothing here" in answer.text
        assert "content-security-policy" in answer.headers


def test_missing_libraries_are_named(
    story: Story, browser: TestClient, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    story.found()
    monkeypatch.setattr(pages, "MODULES_FOLDER", tmp_path)
    answer = browser.get(f"/tasks/{TASK}")
    assert answer.status_code == 503
    assert "run npm ci in orchestrator/dashboard" in answer.text
    assert browser.get("/static/vendor/htmx.js").status_code == 404


def test_static_files_are_ours_compressed_and_kept(browser: TestClient) -> None:
    browser.cookies.clear()
    page = browser.get("/login").text
    address = re.search(r'"(/static/vendor/tabler\.css\?v=[0-9a-f]{12})"', page)
    assert address is not None
    answer = browser.get(address[1], headers={"accept-encoding": "gzip"})
    assert "immutable" in answer.headers["cache-control"]
    assert answer.headers["content-encoding"] == "gzip"
    assert answer.content == pages.vendor_path("tabler.css").read_bytes()
    plain = browser.get("/static/dashboard.js", headers={"accept-encoding": "identity"})
    assert plain.headers["cache-control"] == "no-cache"
    assert plain.content == (pages.STATIC_FOLDER / "dashboard.js").read_bytes()
    assert gzip.compress(plain.content) != plain.content


def test_only_known_files_are_served(browser: TestClient) -> None:
    for name in (
        "..%2ftext.py",
        "%2e%2e/text.py",
        "package.json",
        "vendor/echarts.js.map",
        "vendor/..%2f..%2fpackage.json",
    ):
        assert browser.get(f"/static/{name}").status_code == 404, name


# The stream

READER = Principal("reader", "auditor", 1 << 40, token=1)


async def _next_panels(lines: AsyncIterator[str], count: int) -> list[str]:
    panels: list[str] = []
    async with asyncio.timeout(10):
        while len(panels) < count:
            panels += re.findall(r"^event: (\w+)$", await anext(lines), re.MULTILINE)
    return panels


def test_the_stream_names_the_panels_that_changed_once_a_burst(story: Story) -> None:
    story.found(approved=())
    feed = EventFeed(story.records)

    async def follow() -> tuple[list[str], list[str]]:
        batches = feed.follow(feed.last_event_id(), READER)
        lines = panel_stream(batches, lambda: True, TASK)
        assert "retry:" in await anext(lines)
        for node in NAMES:
            story.approve(node)
        approvals = await _next_panels(lines, 4)
        story.evaluate(0, 21)
        return approvals, await _next_panels(lines, 3)

    approvals, evaluation = asyncio.run(follow())
    assert approvals == ["header", "decisions", "nodes", "events"]
    assert evaluation == ["header", "accuracy", "events"]


def test_the_stream_ends_with_the_session(story: Story, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "TRUSTED_FOR_S", 0.0)
    story.found()

    async def follow() -> list[str]:
        batches = EventFeed(story.records).follow(0, READER)
        lines = panel_stream(batches, lambda: False, TASK)
        async with asyncio.timeout(10):
            return [line async for line in lines]

    assert len(asyncio.run(follow())) == 1


def test_the_stream_of_a_task_is_silent_about_others(story: Story) -> None:
    story.found()
    story.request(1)
    feed = EventFeed(story.records)

    async def follow() -> list[str]:
        lines = panel_stream(feed.follow(1, READER), lambda: True, 7)
        return await _next_panels(lines, 4)

    # Only what concerns every task, the nodes' admissions, is told.
    assert asyncio.run(follow()) == ["header", "decisions", "nodes", "points", "events"]
