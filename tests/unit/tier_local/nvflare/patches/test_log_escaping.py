"""Untrusted text cannot forge log lines or flood the log."""

import io
import logging
from collections.abc import Iterator

import pytest
from nvflare.fuel.utils.log_utils import BaseFormatter

from tier_local.nvflare.patches.log_escaping import MAX_CHARACTERS, escape_log_records


@pytest.fixture
def logged() -> Iterator[tuple[logging.Logger, io.StringIO]]:
    """A log with a timestamp prefix, like NVFlare's."""
    before, stream = logging.getLogRecordFactory(), io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.setFormatter(logging.Formatter("TIME %(message)s"))
    log = logging.Logger("of its own")
    log.addHandler(handler)
    escape_log_records()
    yield log, stream
    logging.setLogRecordFactory(before)


@pytest.mark.parametrize("end", ["\n", "\r", "\r\n", "\x85", "\u2028"])
def test_untrusted_text_cannot_start_a_log_line(logged: tuple[logging.Logger, io.StringIO], end: str) -> None:
    log, stream = logged
    try:
        raise ValueError(f"x{end}TIME forged")
    except ValueError as error:
        log.exception("it said %s", error)
    lines = stream.getvalue().splitlines()
    assert lines[0].startswith("TIME it said x")
    assert [line for line in lines[1:] if line.startswith("TIME")] == []


def test_entry_length_is_limited(logged: tuple[logging.Logger, io.StringIO]) -> None:
    log, stream = logged
    log.warning("x" * 1_000_000)
    assert len(stream.getvalue()) < MAX_CHARACTERS + 100


def test_argument_with_brackets_survives_nvflares_formatter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logging, "_logRecordFactory", logging.getLogRecordFactory())
    escape_log_records()
    record = logging.getLogger().makeRecord("a", logging.WARNING, "", 0, "%s: %d s", ("[a=b]", 35), None)
    assert "35 s" in BaseFormatter().format(record)
