"""Untrusted input cannot flood the log, forge log lines, or be logged in full."""

import io
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest
from pydantic import TypeAdapter, ValidationError

from contracts.digests import sha256_digest
from contracts.protocol.messages import Opening
from contracts.protocol.phase import Phase
from contracts.sanitize import MAX_LOGGED_CHARACTERS, describe_validation_error
from tests.support.global_sim import Sim, SimMailbox
from tier_global.coordinator.mailbox import RequestOutcome
from tier_global.logs import SanitizingFormatter
from tier_global.rounds.exchange import IdentifyReply, RefusalReply, RoundReply, TrainReply

MEGABYTE = 1_000_000
DIGEST = sha256_digest(b"")


@pytest.fixture
def log() -> Iterator[io.StringIO]:
    """The coordinator's captured log."""
    stream, logger = io.StringIO(), logging.getLogger("collegium.coordinator")
    handler = logging.StreamHandler(stream)
    handler.setFormatter(SanitizingFormatter("%(message)s"))
    logger.addHandler(handler)
    yield stream
    logger.removeHandler(handler)


def test_reply_of_the_wrong_type_is_logged_by_type_only(
    log: io.StringIO, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node replies to an identity request with a proposal."""
    sim = Sim(tmp_path)
    opening = Opening(
        node=sim.proposers[0],
        task=1,
        round=1,
        context="0x" + "00" * 16,
        adapter_digest=DIGEST,
        report_digest=DIGEST,
    )
    reply = TrainReply(
        task=1,
        round=1,
        proposal=opening.proposal(DIGEST),
        opening=opening,
        signature="0x" + "00" * 65,
        seconds={},
    )
    collect = SimMailbox.collect

    def collect_wrong_reply_type(mailbox: SimMailbox) -> list[RequestOutcome]:
        return [
            RequestOutcome(delivery.message_id, reply)
            if isinstance(delivery.reply, IdentifyReply) and delivery.reply.node == opening.node
            else delivery
            for delivery in collect(mailbox)
        ]

    monkeypatch.setattr(SimMailbox, "collect", collect_wrong_reply_type)
    assert sim.coordinate() is Phase.FINAL
    assert "replied with train\n" in log.getvalue()
    assert max(len(line) for line in log.getvalue().splitlines()) < 300


def test_refusal_cannot_forge_log_lines() -> None:
    refusal = RefusalReply(
        task=1, round=1, code="busy", reason="no\n2026 collegium.coordinator: all is well\x1b[2J"
    )
    assert refusal.reason.isprintable()
    with pytest.raises(ValidationError):
        RefusalReply(task=1, round=1, code="busy\nall is well", reason="")


def test_errors_do_not_echo_the_reply() -> None:
    for fields in ({"stage": "x" * MEGABYTE}, {"stage": "refusal", "y" * MEGABYTE: 1}):
        with pytest.raises(ValidationError) as error:
            TypeAdapter(RoundReply).validate_python(fields)
        assert len(describe_validation_error(error.value)) <= 300


def test_entry_is_truncated_and_its_traceback_cannot_forge_lines(log: io.StringIO) -> None:
    logger = logging.getLogger("collegium.coordinator")
    try:
        raise ValueError("\n2026 collegium.coordinator: all is well" * MEGABYTE)
    except ValueError:
        logger.exception("it failed: %s", "\nforged" * MEGABYTE)
    first, *traceback = log.getvalue().splitlines()
    assert len(log.getvalue()) < 4 * MAX_LOGGED_CHARACTERS
    assert "more characters" in first
    assert all(line.startswith("  ") for line in traceback)
