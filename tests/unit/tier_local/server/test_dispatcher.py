"""Tests for how a server assigns jobs to standing jobs, and for what it keeps of them."""

import errno
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from pydantic import ValidationError, validate_call

from contracts.api.lifecycle import Decision, Offer, Participation
from contracts.api.status import SiteHeartbeat
from contracts.digests import ZERO_DIGEST
from contracts.job import Job
from tests.support.local_policies import make_spec
from tier_local.common.errors import JobFailedError
from tier_local.common.network import Roster
from tier_local.server.dispatcher import (
    MAX_STANDING_JOBS,
    MAX_STORED_JOBS,
    Dispatcher,
    JobStatus,
    SubmittedJob,
)
from tier_local.server.offer_board import OfferBoard
from tier_local.server.outcome import RESULT_FILE, Outcome

IDLE_TIMEOUT_S = 100
ROSTER = Roster(sites=("one", "two"), min_sites=2, reply_deadline_unix_s=1e11)


class Server:
    """A dispatcher, with the calls that a node and a standing job make."""

    def __init__(self, folder: Path) -> None:
        self.now_unix_s, self.includes_sites = 1000.0, True
        self.board = OfferBoard(folder.with_name(f"{folder.name}-offers"))
        self.dispatcher = Dispatcher(
            folder, lambda *_: self.includes_sites, self.board, lambda: self.now_unix_s
        )

    def submit(self, key: str, task: bytes = b"task", roster: Roster = ROSTER) -> str:
        self.dispatcher.upload(key, ZERO_DIGEST, 0, task)
        job = Job(kind="train", spec=make_spec(seed=sum(task)), parent_digest=ZERO_DIGEST)
        return self.dispatcher.submit(key, job, roster, IDLE_TIMEOUT_S).standing_job

    def work(self, name: str, *, is_reusable: bool = True) -> str:
        submitted = self.dispatcher.next_job(name, 0)
        assert isinstance(submitted, SubmittedJob)
        self.dispatcher.report_progress(name, 0, 1)
        (submitted.folder / RESULT_FILE).write_text(submitted.key)
        self.dispatcher.finish(name, Outcome(), is_reusable=is_reusable)
        self.now_unix_s += 1
        return name

    def status(self, key: str) -> JobStatus:
        return self.dispatcher.wait(key, None, 0)

    def has_failed(self, key: str) -> bool:
        outcome = self.status(key).outcome
        return outcome is not None and outcome.exit_code == JobFailedError.exit_code


@pytest.fixture
def server(tmp_path: Path) -> Server:
    return Server(tmp_path)


def test_jobs_share_a_standing_job_only_for_the_same_task_sites_and_quorum(server: Server) -> None:
    name = server.work(server.submit("first"))
    assert server.submit("task", b"other") != name
    assert server.submit("sites", roster=ROSTER.model_copy(update={"sites": ("one", "three")})) != name
    assert server.submit("quorum", roster=ROSTER.model_copy(update={"min_sites": 1})) != name
    assert server.submit("second") == name
    assert (server.status("task").state, server.status("second").state) == ("starting", "running")


def test_repeated_calls_change_nothing(server: Server) -> None:
    name = server.submit("first")
    assert server.submit("first") == name
    server.work(name)
    server.submit("first")
    assert server.dispatcher.next_job(name, 0) == "idle"
    server.submit("second")
    server.dispatcher.finish(name, Outcome(), is_reusable=True)
    assert server.status("second").state == "running"


def test_job_does_not_wait_behind_another_and_only_one_standing_job_remains(server: Server) -> None:
    names = [server.submit("training"), server.submit("dry-run")]
    assert [server.dispatcher.next_job(server.work(name), 0) for name in names] == ["idle", "stop"]


def test_standing_job_is_replaced_if_it_lacks_a_site_or_asks_to_end(server: Server) -> None:
    first = server.work(server.submit("first"), is_reusable=False)
    second = server.work(server.submit("second"))
    server.includes_sites = False
    assert server.submit("third") not in (first, second)
    assert [server.dispatcher.next_job(name, 0) for name in (first, second)] == ["stop", "stop"]


def test_idle_standing_job_ends_after_its_timeout(server: Server) -> None:
    name = server.work(server.submit("first"))
    server.now_unix_s += IDLE_TIMEOUT_S
    assert server.dispatcher.next_job(name, 0) == "stop"
    assert server.submit("second") != name


def test_least_recently_used_standing_job_makes_room_for_a_new_task(server: Server) -> None:
    names = [server.work(server.submit(f"job-{n}", bytes([n]))) for n in range(MAX_STANDING_JOBS)]
    server.work(server.submit("again", bytes([0])))
    server.submit("new")
    assert [name for name in names if server.dispatcher.next_job(name, 0) == "stop"] == [names[1]]


def test_busy_standing_job_makes_room_when_it_finishes(server: Server) -> None:
    names = [server.submit(f"job-{n}", bytes([n])) for n in range(MAX_STANDING_JOBS + 1)]
    assert server.dispatcher.next_job(server.work(names[0]), 0) == "stop"


def test_exit_of_a_standing_job_moves_a_job_that_it_had_not_begun_once(server: Server) -> None:
    name = server.work(server.submit("first"))
    server.submit("second")
    server.dispatcher.handle_exit(name, "FINISHED:COMPLETED")
    moved = server.status("second")
    assert moved.state == "starting"
    server.dispatcher.handle_exit(moved.standing_job, "FINISHED:FAILED_TO_RUN")
    assert server.has_failed("second")


def test_long_polls_return_on_a_change(server: Server) -> None:
    name = server.work(server.submit("first"))
    with ThreadPoolExecutor() as pool:
        job = pool.submit(server.dispatcher.next_job, name, 120)
        server.submit("second")
        assert isinstance(job.result(60), SubmittedJob)
        status = pool.submit(server.dispatcher.wait, "second", server.status("second"), 120)
        server.dispatcher.report_progress(name, 1, 4)
        assert (status.result(60).done, status.result().total) == (1, 4)


def test_restart_keeps_complete_results_and_forgets_the_rest(server: Server, tmp_path: Path) -> None:
    for key in ("kept", "truncated"):
        server.work(server.submit(key))
    (tmp_path / "truncated" / RESULT_FILE).write_bytes(b"t")
    name, restarted = server.submit("running"), Server(tmp_path)
    states = [restarted.status(key).state for key in ("kept", "truncated", "running")]
    assert states == ["finished", "unknown", "unknown"]
    assert restarted.dispatcher.download("kept", 1) == b"ept"
    assert restarted.dispatcher.next_job(name, 0) == "stop"
    assert list(tmp_path.rglob(ZERO_DIGEST)) == []


def test_old_results_are_deleted_but_not_the_inputs_of_a_running_job(server: Server, tmp_path: Path) -> None:
    server.submit("slow", b"other")
    for number in range(2 * MAX_STORED_JOBS):
        server.work(server.submit(f"job-{number}"))
    assert len(list(tmp_path.rglob(RESULT_FILE))) == MAX_STORED_JOBS + 1
    assert [file.read_bytes() for file in tmp_path.rglob(ZERO_DIGEST)] == [b"other"]


def test_result_that_cannot_be_stored_is_a_failure(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("tier_local.server.dispatcher.atomic_write", full)
    server.work(server.submit("first"))
    assert server.has_failed("first")


def test_upload_with_a_gap_is_refused(server: Server) -> None:
    with pytest.raises(JobFailedError):
        server.dispatcher.upload("first", "adapter-0", 5, b"rest")


@pytest.mark.parametrize("name", ["..", "../key", "/etc", "a/b", "", "a\n"])
def test_remote_caller_cannot_name_files_outside_the_folder(server: Server, name: str) -> None:
    for arguments in ((name, "file"), ("key", name)):
        with pytest.raises(ValidationError):
            validate_call(server.dispatcher.upload)(*arguments, 0, b"x")


def test_jobs_that_never_start_free_their_places_and_files(server: Server, tmp_path: Path) -> None:
    roster = ROSTER.model_copy(update={"reply_deadline_unix_s": server.now_unix_s + 10})
    for number in range(MAX_STANDING_JOBS):
        server.submit(f"abandoned-{number}", roster=roster)
    assert server.status("abandoned-0").state == "starting"
    server.now_unix_s += 11
    assert server.work(server.submit("first")) == server.submit("second")
    assert not list(tmp_path.glob("abandoned-*"))


@pytest.mark.parametrize(
    ("is_over", "decision", "expected"),
    [(False, "ready", "idle"), (True, "ready", "stop"), (False, "refused", "stop")],
)
def test_a_finished_or_refused_task_holds_no_process(
    server: Server, is_over: bool, decision: Decision, expected: str
) -> None:
    name, digest = server.work(server.submit("task")), make_spec(seed=sum(b"task")).digest
    server.board.post((Offer(spec_digest=digest, task=1, is_over=is_over),))
    server.board.report("two", {digest: Participation(decision=decision, since_unix_s=1)})
    assert server.dispatcher.next_job(name, 0) == "idle"
    server.now_unix_s += IDLE_TIMEOUT_S / 2
    assert server.dispatcher.next_job(name, 0) == expected


def test_a_job_cancels_only_the_unfinished_ones_of_its_own_group(server: Server) -> None:
    def submit(key: str, group: str | None) -> JobStatus:
        job = Job(kind="train", spec=make_spec(), parent_digest=ZERO_DIGEST, concurrency_group=group)
        return server.dispatcher.submit(key, job, ROSTER, IDLE_TIMEOUT_S)

    groups = {"old": "task-1", "other": "task-2", "first": None, "second": None}
    names = {key: submit(key, group).standing_job for key, group in groups.items()}
    assert submit("old", "task-1").superseded == ()
    assert submit("new", "task-1").superseded == (names["old"],)
    assert [key for key in (*groups, "new") if server.has_failed(key)] == ["old"]


@pytest.mark.parametrize(("has_begun", "obstacle"), [(True, None), (False, "policy_refused")])
def test_a_retry_that_is_cancelled_at_work_clears_a_refusal(
    server: Server, has_begun: bool, obstacle: str | None
) -> None:
    digest = make_spec(seed=sum(b"task")).digest
    server.board.report("one", {digest: Participation(decision="ready", since_unix_s=1)})
    server.board.record_outcome(digest, [SiteHeartbeat(name="one", problem="policy_refused")])
    name = server.submit("retry")
    if has_begun:
        server.dispatcher.report_progress(name, 0, 1)
    server.dispatcher.cancel("retry")
    assert server.board.read_reports().sites["one"][digest].obstacle == obstacle
