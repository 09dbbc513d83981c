"""The ledger's page: transactions and faults, as the records have them."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
from fastapi.testclient import TestClient

from contracts.api.ledger import IntentStatus
from contracts.events import Waived
from orchestrator.chain.ports import Advance
from orchestrator.dashboard.queries import SHOWN_ROWS
from orchestrator.outbox.queries import OutboxRepository
from orchestrator.outbox.rules import Intent
from tests.integration.dashboard_story import (
    APPEAL_S,
    BIRS,
    FINE,
    TASK,
    TOKEN,
    WITHOUT_BIRS,
    Story,
    auditors_browser,
    digest,
    words,
)


@pytest.fixture
def browser(story: Story, tmp_path: Path) -> TestClient:
    return auditors_browser(story, tmp_path)


def read(browser: TestClient, path: str = "/ledger") -> str:
    answer = browser.get(path)
    assert answer.status_code == 200, answer.text
    return answer.text


def row(html: str, identifier: str) -> str:
    """The words of one row, with single spaces."""
    found = re.search(rf'<tr id="{identifier}">(.*?)</tr>', html, re.DOTALL)
    assert found, identifier
    return words(found[1])


def put(story: Story, number: int, **changes: object) -> Intent:
    """A transaction of the hub, brought to where the test wants it."""
    with story.records.write() as unit:
        intent = unit[OutboxRepository].add(f"put {number}", Advance(TASK), 1, story.time_unix_s)
        changed = replace(intent, **changes)  # type: ignore[arg-type]
        unit[OutboxRepository].save(changed, IntentStatus.QUEUED)
    return changed


def test_an_empty_hub_has_an_empty_ledger(browser: TestClient) -> None:
    html = read(browser)
    assert "No node has been at fault" in html
    assert "The hub has sent nothing yet" in html


def test_each_transaction_says_how_far_it_is(story: Story, browser: TestClient) -> None:
    story.found()
    mined = {"block_number": 7, "block_hash": digest("block"), "transaction_hash": digest("sent")}
    waiting = put(story, 1)
    young = put(story, 2, status=IntentStatus.MINED, gas_used=1_234, **mined)
    old = put(story, 3, status=IntentStatus.FINAL, is_final=True, gas_used=1_234, **mined)
    refused = put(story, 4, status=IntentStatus.REFUSED, error="WrongPhase", is_final=True)
    html = read(browser)
    assert "advance task 1 the hub queued — — —" in row(html, f"intent-{waiting.id}")
    assert "in a block provisional 7 1,234" in row(html, f"intent-{young.id}")
    assert "in a block settled 7 1,234" in row(html, f"intent-{old.id}")
    said = row(html, f"intent-{refused.id}")
    assert "refused WrongPhase" in said
    assert "settled" not in said, "no block has it"

    only = read(browser, "/ledger?status=refused")
    assert re.findall(r'id="intent-(\d+)"', only) == [str(refused.id)]
    assert "No transaction is in this state." in read(browser, "/ledger?status=resent")


def test_older_transactions_are_on_older_pages_each_once(story: Story, browser: TestClient) -> None:
    story.found()
    known = [put(story, number).id for number in range(2 * SHOWN_ROWS + 3)]
    seen: list[int] = []
    path: str | None = "/ledger?status=queued"
    while path is not None:
        html = read(browser, path)
        seen += map(int, re.findall(r'id="intent-(\d+)"', html))
        older = re.search(r'rel="next" href="([^"]*)"', html)
        path = older and older[1].replace("&amp;", "&")
        # Only the newest page is kept current: older ones do not change under the reader.
        assert ("hx-trigger" in html) == (len(seen) == SHOWN_ROWS)
    assert seen == sorted(known, reverse=True)


def test_a_fine_is_in_appeal_and_then_waived_or_burnt(story: Story, browser: TestClient) -> None:
    story.found(pool=900 * TOKEN)
    first, second = (f"fault-{TASK}-{number}-{BIRS}" for number in (1, 2))
    story.play_round(1, WITHOUT_BIRS)
    story.play_round(2, WITHOUT_BIRS)
    assert row(read(browser), first) == "Birs Task 1 , round 1 committed and did not reveal settled"
    story.fine(1, BIRS)
    story.fine(2, BIRS)
    story.time_unix_s += 60
    assert "50.00 in appeal 59 min 00 s left" in row(read(browser), first)
    story.happen(Waived(TASK, 1, BIRS, FINE), after_s=APPEAL_S - 60)
    html = read(browser)
    assert "50.00 waived" in row(html, first)
    assert "50.00 burnt" in row(html, second)
    assert html.index(second) < html.index(first)


def test_a_bad_address_is_a_page_that_says_so(browser: TestClient) -> None:
    for query in ("before=0", "before=x", f"before={1 << 63}", "status=lost", "before=-1"):
        answer = browser.get(f"/ledger?{query}")
        assert answer.status_code == 404, query
        assert "text/html" in answer.headers["content-type"]


def test_no_inline_script_or_style(story: Story, browser: TestClient) -> None:
    story.found()
    story.play_round(1)
    html = read(browser)
    assert not re.search(r"<script(?![^>]*\bsrc=)", html)
    assert not re.search(r"<style|\sstyle=|\son\w+=|javascript:", html)
