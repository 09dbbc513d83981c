"""Tests for which sites the NVFlare controller asks, and how long it waits for them."""

import errno
import os
from collections.abc import Callable
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from nvflare.apis.signal import Signal
from nvflare.app_common.abstract.fl_model import FLModel

from contracts.digests import ZERO_DIGEST
from contracts.job import Job
from tests.support.local_policies import make_spec
from tier_local.common.errors import JobFailedError, PolicyRefusalError
from tier_local.common.network import Roster
from tier_local.common.rules import Rule
from tier_local.messages import (
    AcceptanceReply,
    Failure,
    InnerRound,
    JobHeader,
    Meta,
    Precheck,
    Train,
    encode_failure,
    encode_reply,
)
from tier_local.nvflare.controller import InnerRoundController
from tier_local.server.dispatcher import SubmittedJob
from tier_local.server.outcome import Outcome
from tier_local.server.participants import OutgoingRequest
from tier_local.server.replies import ReplyReader


def make_roster(min_sites: int) -> Roster:
    return Roster(sites=("one", "two", "three"), min_sites=min_sites, reply_deadline_unix_s=1e11)


REFUSES = encode_failure(PolicyRefusalError(Rule.HOURS, "it is 17:03"))
AGREES, FAILS = encode_reply(AcceptanceReply()), encode_failure(JobFailedError("no memory"))
JOB = Job(kind="train", spec=make_spec(inner_rounds=4), parent_digest=ZERO_DIGEST)


class ScriptedController(InnerRoundController):
    """Replaces NVFlare's messaging with one list of replies for each task that is sent."""

    def __init__(self, script: list[list[tuple[str, Meta]]], *, keeps_waiting: bool = False) -> None:
        super().__init__()
        self._script, self._keeps_waiting, self._has_task = script, keeps_waiting, False
        self.asked: list[list[str]] = []
        self.prechecks: list[bool] = []
        self.abort_signal = Signal()
        clients = [SimpleNamespace(name=site) for site in make_roster(1).sites]
        self.engine = SimpleNamespace(get_cell=lambda: None, get_clients=lambda: clients)

    def collect(self, roster: Roster, folder: Path, inner_round: int = 1) -> dict[str, object]:
        message = Train(
            job=JobHeader.from_job(JOB, roster),
            inner_round=InnerRound(number=inner_round, total=4, start_digest=ZERO_DIGEST),
        )
        spare_sites = len(roster.sites) - roster.min_sites
        precheck = Precheck(job=message.job) if inner_round == 1 else None
        delivery = OutgoingRequest(
            message, ReplyReader.read_acceptance, roster.sites, spare_sites=spare_sites, precheck=precheck
        )
        return self._collect_replies(JOB, roster, folder, delivery)

    def send_model(
        self, _name: str, task: FLModel, targets: list[str], callback: Callable[[FLModel], None]
    ) -> None:
        assert not self._has_task, "with two tasks at a time, a site can end NVFlare's task monitor"
        self._has_task = True
        self.asked.append(targets)
        self.prechecks.append(task.meta["request"]["type"] == "precheck")
        for site, meta in self._script.pop(0):
            callback(FLModel(metrics={}, meta=meta | {"client_name": site}))

    def cancel_all_tasks(self, **_: object) -> None:
        self._has_task = False

    def get_num_standing_tasks(self) -> int:
        return int(self._keeps_waiting)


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
) -> None:
    controller = ScriptedController(site_replies)
    replies = controller.collect(make_roster(2), tmp_path)
    assert controller.asked == [["one", "three", "two"], *([sorted(worked)] if worked else [])]
    assert all(isinstance(each, Failure) for each in replies.values())


def test_only_the_first_inner_round_has_a_precheck(tmp_path: Path) -> None:
    controller = ScriptedController([[("one", FAILS)]])
    assert controller.collect(make_roster(1), tmp_path, inner_round=2).keys() == {"one"}
    assert controller.prechecks == [False]


def test_frozen_site_leaves_time_for_the_later_inner_rounds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = count(step=10)
    monkeypatch.setattr("tier_local.nvflare.controller.time", SimpleNamespace(time=lambda: next(clock)))
    controller = ScriptedController([[("one", AGREES), ("two", AGREES)]], keeps_waiting=True)
    roster = make_roster(2).model_copy(update={"reply_deadline_unix_s": 900})
    assert controller.collect(roster, tmp_path, inner_round=2).keys() == {"one", "two"}
    # Three inner rounds were left.
    assert 300 <= next(clock) < 600


@pytest.mark.parametrize(
    ("third", "is_reusable"),
    [
        ([("three", AGREES)], True),
        ([("three", REFUSES)], True),
        ([("three", encode_failure(PolicyRefusalError(Rule.MEMORY, "over the limit")))], False),
        ([("three", encode_failure(PolicyRefusalError(Rule.DEVICE, "CUDA failed to start")))], False),
        ([("three", FAILS)], False),
        ([("three", {"failure": 7})], False),
        ([], False),
    ],
)
def test_standing_job_ends_if_a_site_failed_or_may_still_be_working(
    tmp_path: Path, third: list[tuple[str, Meta]], is_reusable: bool
) -> None:
    controller = ScriptedController([[("one", AGREES), ("two", AGREES), *third]])
    controller.collect(make_roster(2), tmp_path, inner_round=2)
    assert (controller._unfinished_requests == 0) == is_reusable


def test_a_dry_run_asks_every_site_and_keeps_the_standing_job(tmp_path: Path) -> None:
    controller = ScriptedController(
        [[("one", REFUSES), ("two", FAILS), ("three", AGREES)], [("one", AGREES), ("two", AGREES)]]
    )
    job = JOB.model_copy(update={"is_dry_run": True})
    outcome = controller._run_job(SubmittedJob("key", job, make_roster(3), tmp_path, 1))
    failures = [(each.site, each.kind, each.rule) for each in outcome.dry_run_failures]
    assert failures == [("one", "train", Rule.HOURS), ("two", "train", None), ("three", "evaluate", None)]
    assert controller._unfinished_requests == 0


def test_full_server_disk_ends_the_job_with_a_reason(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> Outcome:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    controller = ScriptedController([])
    monkeypatch.setattr(controller, "_run_workflow", full)
    outcome = controller._run_job(SubmittedJob("key", JOB, make_roster(1), tmp_path, 1))
    assert outcome.exit_code == JobFailedError.exit_code
    assert str(outcome.failure).endswith(f"server: {os.strerror(errno.ENOSPC)}")
