"""Tests for the hub's log: one JSON object per line, with bound context and without secrets."""

import io
import json
import logging
from collections.abc import Iterator
from datetime import datetime
from typing import Any

import pytest
from structlog.contextvars import clear_contextvars

from collegium.common.system.redaction import REDACTED
from collegium.common.web.correlation import correlation_id, set_correlation_id
from contracts.api.ledger import IntentStatus
from orchestrator.chain.outbox.rules import Intent
from orchestrator.chain.outbox.service import log_context
from orchestrator.chain.ports import RequestRound
from orchestrator.monitoring.logs import log_handler

TOKEN = "collegium_" + "Zx9" * 14


class Log:
    """A third-party logger and its captured output."""

    def __init__(self, development: bool = False) -> None:
        self.stream = io.StringIO()
        self.logger = logging.getLogger("library.of.somebody")
        self.logger.handlers[:] = [log_handler(development, self.stream)]
        self.logger.propagate = False
        self.logger.setLevel(logging.INFO)

    @property
    def lines(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.stream.getvalue().splitlines()]


@pytest.fixture
def log() -> Iterator[Log]:
    clear_contextvars()
    log = Log()
    yield log
    log.logger.handlers.clear()
    log.logger.propagate = True
    clear_contextvars()


def test_each_line_is_a_json_object(log: Log) -> None:
    log.logger.warning("block %d\nof %s", 7, "two lines", extra={"height": 7})
    (line,) = log.lines
    assert datetime.fromisoformat(line.pop("time")).tzinfo is not None
    assert line == {
        "level": "warning",
        "logger": "library.of.somebody",
        "event": "block 7\nof two lines",
        "height": 7,
    }


def test_exception_is_logged_on_one_line(log: Log) -> None:
    try:
        raise RuntimeError(f"refused: {TOKEN}")
    except RuntimeError:
        log.logger.exception("trying again")
    (line,) = log.lines
    assert "RuntimeError: refused: " + REDACTED in line["exception"]
    assert __file__ in line["exception"]


def test_bound_context_appears_in_the_line(log: Log) -> None:
    set_correlation_id("request-1")
    intent = Intent(5, "k", RequestRound(1), IntentStatus.QUEUED, 1, 0, correlation_id="request-0")
    log.logger.info("before")
    with log_context(intent):
        assert correlation_id() == "request-0"
        log.logger.info("meanwhile")
    set_correlation_id("request-2")
    log.logger.info("after")
    shown = [(line["correlation_id"], line.get("intent"), line.get("kind")) for line in log.lines]
    assert shown == [("request-1", None, None), ("request-0", 5, "request_round"), ("request-2", None, None)]


@pytest.mark.parametrize(
    ("value", "written"),
    [
        (f"token {TOKEN}.", f"token {REDACTED}."),
        ({"authorization": f"Bearer {TOKEN}"}, "{'authorization': 'Bearer " + REDACTED + "'}"),
        ("Authorization: bearer abcdefgh.ijkl-mn", f"Authorization: bearer {REDACTED}"),
        ("postgresql://hub:pa55-word@db/hub", f"postgresql://{REDACTED}@db/hub"),
        ("http://:pass@rpc:8545/", f"http://{REDACTED}@rpc:8545/"),
        ("0x" + "ab" * 32, "0x" + "ab" * 32),
        ("http://rpc:8545/a@b", "http://rpc:8545/a@b"),
        ("a bearer token is needed", "a bearer token is needed"),
    ],
)
def test_secrets_are_redacted(log: Log, value: object, written: str) -> None:
    log.logger.info("%s", value)
    log.logger.info("in a field", extra={"field": str(value)})
    first, second = log.lines
    assert first["event"] == second["field"] == written


def test_development_mode_logs_readable_lines() -> None:
    log = Log(development=True)
    try:
        log.logger.info("block %d %s", 7, TOKEN)
    finally:
        log.logger.handlers.clear()
        log.logger.propagate = True
    text = log.stream.getvalue()
    assert f"block 7 {REDACTED}" in text
    assert not text.startswith("{")


def test_long_error_messages_are_truncated(log: Log) -> None:
    try:
        raise ValueError("q" * 1_000_000)
    except ValueError as error:
        log.logger.exception("refused: %s", error)
    assert len(log.stream.getvalue()) < 20_000
    assert "more characters" in log.lines[0]["event"]
