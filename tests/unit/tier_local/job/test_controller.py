"""Tests for which replies the network's server aggregates, and how a job fails with too few."""

import errno
import os
from collections.abc import Collection, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from nvflare.app_common.abstract.fl_model import FLModel

from contracts.digests import ZERO_DIGEST
from tests.support.global_sim import SPEC
from tier_local.errors import (
    InnerRoundError,
    InvalidInputError,
    JobFailedError,
    PolicyRefusalError,
    SiteRefusalError,
)
from tier_local.job.controller import InnerRoundController, _select_replies
from tier_local.job.exchange import OUTCOME_FILE, JobFile, Meta, Outcome, Reply, encode_failure, encode_reply
from tier_local.job.site_replies import FetchedReply
from tier_local.rules import Rule

REPLY = FetchedReply(meta={})
REFUSAL = FetchedReply(encode_failure(PolicyRefusalError(Rule.HOURS, "it is 17:03")))


def make_job(min_sites: int) -> JobFile:
    return JobFile(
        kind="train",
        spec_file="spec.json",
        parent_digest=ZERO_DIGEST,
        round_number=1,
        sites=("one", "two", "three"),
        min_sites=min_sites,
        reply_deadline_unix_s=None,
        adapters={},
    )


def test_refusing_site_is_excluded_if_enough_others_reply() -> None:
    usable = _select_replies(make_job(1), {"one": REPLY, "two": REFUSAL})
    assert usable.replies == {"one": REPLY}
    assert usable.left_out == {"two": "failed", "three": "no reply"}


def test_refusal_is_the_failure_reason_if_too_few_reply() -> None:
    with pytest.raises(SiteRefusalError) as caught:
        _select_replies(make_job(2), {"one": REPLY, "two": REFUSAL})
    assert (caught.value.site, caught.value.rule) == ("two", Rule.HOURS)
    assert "17:03" not in str(caught.value)


@pytest.mark.parametrize("error", [InvalidInputError("line 3"), JobFailedError("no memory")])
def test_first_site_by_name_gives_the_failure_reason(error: InnerRoundError) -> None:
    with pytest.raises(type(error), match=f"site one: {error}"):
        _select_replies(
            make_job(3), {"one": FetchedReply(encode_failure(error)), "two": REFUSAL, "three": REPLY}
        )


@pytest.mark.parametrize(("reply_deadline_unix_s", "is_reported"), [(None, True), (1e11, True), (1.0, False)])
def test_site_that_disappears_early_is_reported_as_probably_out_of_memory(
    reply_deadline_unix_s: float | None, is_reported: bool
) -> None:
    job = make_job(3).model_copy(update={"reply_deadline_unix_s": reply_deadline_unix_s})
    with pytest.raises(JobFailedError, match=r"from two\b") as caught:
        _select_replies(job, {"one": REPLY, "three": REPLY})
    assert ("out of memory" in str(caught.value)) == is_reported


REFUSES, AGREES, FAILS = REFUSAL.meta, encode_reply(Reply()), encode_failure(JobFailedError("no memory"))


@pytest.mark.parametrize(
    ("site_replies", "worked"),
    [
        # Two of three are needed. The job stops waiting as soon as too few remain.
        ([[("one", REFUSES), ("two", REFUSES)]], []),
        ([[("one", REFUSES), ("two", AGREES)], []], []),
        ([[("one", AGREES), ("two", AGREES)], [("one", FAILS), ("three", FAILS)]], ["one", "two", "three"]),
        # A site that refused gets no work.
        ([[("one", REFUSES), ("two", AGREES), ("three", AGREES)], [("three", FAILS)]], ["two", "three"]),
    ],
)
def test_no_site_starts_before_enough_have_accepted(
    site_replies: list[list[tuple[str, Meta]]],
    worked: list[str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked: list[list[str]] = []
    standing: list[object] = []

    def announced(_job: object, task: object, sites: Collection[str], _stop: object) -> Iterator[FLModel]:
        assert not standing, "with two tasks at a time, a site can end NVFlare's task monitor"
        standing.append(task)
        asked.append([site for site in ("one", "two", "three") if site in sites])
        for site, meta in site_replies.pop(0):
            yield FLModel(metrics={}, meta=meta | {"client_name": site})

    controller = InnerRoundController()
    controller.abort_signal = None
    controller.engine = SimpleNamespace(get_cell=lambda: None)
    monkeypatch.setattr(controller, "_broadcast", announced)
    monkeypatch.setattr(controller, "cancel_all_tasks", lambda **_: standing.clear())
    monkeypatch.setattr("tier_local.job.controller._publish_adapters", lambda *_: {})
    monkeypatch.setattr(
        "tier_local.job.controller.CellTransport", lambda *_: SimpleNamespace(close=lambda: None)
    )
    replies = controller._collect_replies(make_job(2), SPEC, tmp_path, tmp_path)
    assert asked == [["one", "two", "three"], *([worked] if worked else [])]
    with pytest.raises(InnerRoundError):
        _select_replies(make_job(2), replies)


def test_metrics_of_a_single_site_are_not_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Other sites dropping out must not expose one hospital's metrics."""
    (tmp_path / "spec.json").write_bytes(SPEC.canonical_bytes())
    (tmp_path / "parent").touch()
    job = make_job(1).model_copy(update={"adapters": {"parent": ("parent",)}})
    metrics = Outcome(records=7, trained_tokens=9, losses_nats={"first": 3.0, "last": 2.0})
    controller = InnerRoundController()
    monkeypatch.setattr(controller, "_collect_replies", lambda *_: {"one": REPLY, "two": REFUSAL})
    monkeypatch.setattr("tier_local.job.controller._load_adapter", lambda *_: {})
    monkeypatch.setattr("tier_local.job.controller._aggregate_training", lambda *_: metrics)
    outcome = controller._run_round(job, tmp_path, tmp_path)
    assert (outcome.sites, outcome.records, outcome.trained_tokens) == (("one",), 0, 0)
    assert outcome.losses_nats == {"first": None, "last": None}


def test_full_server_disk_ends_the_job_with_a_reason(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without an outcome, the node would submit the job again."""
    folders = SimpleNamespace(get_app_dir=lambda _: tmp_path, get_run_dir=lambda _: tmp_path)
    controller = InnerRoundController()
    controller.engine = SimpleNamespace(get_workspace=lambda: folders)
    controller.fl_ctx = SimpleNamespace(get_job_id=lambda: "job")
    (tmp_path / "config").mkdir()
    make_job(1).write(tmp_path / "config" / "job.json")

    def full(*_: object) -> Outcome:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(controller, "_run_round", full)
    controller.run()
    outcome = Outcome.read(tmp_path / OUTCOME_FILE)
    assert outcome.exit_code == JobFailedError.exit_code
    assert str(outcome.failure).endswith(f"server: {os.strerror(errno.ENOSPC)}")
