"""Tests for the node's database: the first stored reply wins."""

import stat
from pathlib import Path

import pytest

from contracts.protocol.messages import Reveal
from tests.support.global_sim import SimNode
from tests.support.memory_consortium import SimClock
from tier_global.node.database import (
    MAX_FAILURES,
    MAX_REASON_CHARACTERS,
    MAX_REFUSED_BUNDLES,
    NodeDatabase,
    StoredVote,
)
from tier_global.rounds.stages import Stage

CONTEXT = "0x" + "11" * 16
OTHER_CONTEXT = "0x" + "22" * 16


@pytest.fixture
def node(tmp_path: Path) -> SimNode:
    return SimNode(0, tmp_path, SimClock())


def make_vote(node: SimNode, salt: int, context: str = CONTEXT, loss_nats: float = 1.0) -> StoredVote:
    reveal = Reveal(
        node=node.address, task=1, round=1, context=context, scores_micronats=(5,), salt=f"0x{salt:064x}"
    )
    commit = reveal.commit()
    return StoredVote(
        commit=commit,
        reveal=reveal,
        losses_nats={f"0x{salt:064x}": loss_nats},
        seconds={"evaluate": 1.5},
    )


def test_first_reply_is_kept(node: SimNode, tmp_path: Path) -> None:
    first, second = make_vote(node, 1), make_vote(node, 2)
    with NodeDatabase(tmp_path / "node.sqlite") as record:
        assert record.find(StoredVote, 1, 1, CONTEXT) is None
        assert record.store(first, 1, 1, CONTEXT) == first
        assert record.store(second, 1, 1, CONTEXT) == first

    with NodeDatabase(tmp_path / "node.sqlite") as record:
        assert record.find(StoredVote, 1, 1, CONTEXT) == first


def test_two_processes_agree_on_the_first_reply(node: SimNode, tmp_path: Path) -> None:
    with NodeDatabase(tmp_path / "node.sqlite") as one, NodeDatabase(tmp_path / "node.sqlite") as other:
        first = one.store(make_vote(node, 1), 1, 1, CONTEXT)
        assert other.store(make_vote(node, 2), 1, 1, CONTEXT) == first


def test_replies_are_keyed_by_round_and_context(node: SimNode, tmp_path: Path) -> None:
    with NodeDatabase(tmp_path / "node.sqlite") as record:
        record.store(make_vote(node, 1), 1, 1, CONTEXT)
        assert record.find(StoredVote, 1, 2, CONTEXT) is None
        assert record.find(StoredVote, 2, 1, CONTEXT) is None
        again = make_vote(node, 2, OTHER_CONTEXT)
        assert record.store(again, 1, 1, OTHER_CONTEXT) == again


def test_losses_are_kept_by_adapter_and_nan_survives(node: SimNode, tmp_path: Path) -> None:
    with NodeDatabase(tmp_path / "node.sqlite") as record:
        record.store(make_vote(node, 1, CONTEXT, 0.25), 1, 1, CONTEXT)
        record.store(make_vote(node, 2, OTHER_CONTEXT, float("nan")), 1, 1, OTHER_CONTEXT)
        losses_nats = record.losses_nats(1, 1)

    assert losses_nats[f"0x{1:064x}"] == 0.25
    assert losses_nats[f"0x{2:064x}"] != losses_nats[f"0x{2:064x}"]


def test_others_cannot_read_the_salts(tmp_path: Path) -> None:
    with NodeDatabase(tmp_path / "state" / "node.sqlite"):
        mode = (tmp_path / "state" / "node.sqlite").stat().st_mode
    assert stat.S_IMODE(mode) == 0o600


def test_only_the_newest_failures_are_kept(tmp_path: Path) -> None:
    with NodeDatabase(tmp_path / "node.sqlite") as record:
        for round_number in range(1, MAX_FAILURES + 3):
            record.record_failure(1, round_number, Stage.TRAIN, "inner_failed", "x" * 10_000)
        record.record_failure(1, MAX_FAILURES + 2, Stage.TRAIN, "too_late", "the time was up")
        failures = record.failures()
    assert len(failures) == MAX_FAILURES
    assert (failures[0].round, len(failures[0].reason)) == (3, MAX_REASON_CHARACTERS)
    assert failures[-1].code == "too_late"


def test_refused_bundles_are_counted_and_only_the_newest_are_kept(tmp_path: Path) -> None:
    digests = [f"0x{number:064x}" for number in range(MAX_REFUSED_BUNDLES + 5)]
    with NodeDatabase(tmp_path / "node.sqlite") as record:
        for digest in digests:
            record.record_refused_bundle(digest)
        record.record_refused_bundle(digests[-1])

    with NodeDatabase(tmp_path / "node.sqlite") as record:
        refused = {each.digest: each.messages for each in record.refused_bundles()}
    assert len(refused) == MAX_REFUSED_BUNDLES
    assert refused[digests[-1]] == 2
