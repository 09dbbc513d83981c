"""Tests for when a simulated inner job fails or retries. They do not start NVFlare."""

import os
import re
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from tier_local.errors import DeadlineExceededError, JobFailedError
from tier_local.job.exchange import JobFile, Outcome
from tier_local.job.request import JobRequest
from tier_local.network import Network, Site
from tier_local.runners import simulator
from tier_local.runners.commands import run_job
from tier_local.runners.simulator import ProcessMonitor, SiteNotStartedError

MakeWatch = Callable[[int], ProcessMonitor]


class ProcessTreeStub:
    """The part of a process tree that the watchdog uses."""

    has_watchdog = True


class SimulatorStub:
    """The part of the simulator's process that the watchdog uses."""

    def poll(self) -> None:
        return None


@pytest.fixture
def request_(tmp_path: Path) -> JobRequest:
    sites = tuple(Site(name=name, data_folder=tmp_path) for name in ("one", "two"))
    return JobRequest(
        kind="train",
        spec=b"",
        parent_digest="0x" + "00" * 32,
        round_number=1,
        adapters={},
        network=Network(name="aurora", sites=sites, model_cache=tmp_path),
        out_folder=tmp_path,
        requested_unix_s=time.time(),
        deadline_unix_s=time.time() + 60,
        exit_with_parent=None,
        purpose="test",
    )


@pytest.fixture
def make_watch(tmp_path: Path) -> MakeWatch:
    files = {site: tmp_path / f"process-{site}" for site in ("one", "two")}
    return lambda least: ProcessMonitor(least, files, SimulatorStub(), ProcessTreeStub())  # type: ignore[arg-type]


def start_site(folder: Path, site: str, process: int) -> None:
    (folder / f"process-{site}").write_text(str(process))


def test_no_failure_before_sites_start_or_while_they_run(make_watch: MakeWatch, tmp_path: Path) -> None:
    watch = make_watch(2)
    assert watch.failure() is None
    start_site(tmp_path, "one", os.getpid())
    assert watch.failure() is None
    start_site(tmp_path, "two", os.getpid())
    assert watch.failure() is None


def test_a_dead_site_ends_the_job_that_needs_it(make_watch: MakeWatch, tmp_path: Path) -> None:
    start_site(tmp_path, "one", os.getpid())
    start_site(tmp_path, "two", 1 << 22)  # above the kernel's largest process id
    failure = make_watch(2).failure()
    assert re.search("two: .*killed", str(failure))
    assert not isinstance(failure, SiteNotStartedError)
    assert make_watch(1).failure() is None


def test_site_that_never_starts_is_a_distinct_failure(
    make_watch: MakeWatch, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(simulator, "_SITE_START_TIMEOUT_S", 0.0)
    assert make_watch(2).failure() is None
    start_site(tmp_path, "two", os.getpid())
    failure = make_watch(2).failure()
    assert isinstance(failure, SiteNotStartedError)
    assert "site one" in str(failure)
    assert make_watch(1).failure() is None


def test_a_site_that_did_not_start_is_tried_again(
    request_: JobRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    results: list[Exception | None] = [SiteNotStartedError("port taken"), None]

    def attempt(_request: JobRequest) -> tuple[Outcome, bytes | None]:
        if (error := results.pop(0)) is not None:
            raise error
        return Outcome(records=3), b"adapter"

    monkeypatch.setattr(simulator, "_attempt", attempt)
    assert run_job(request_).outcome.records == 3
    results[:] = [SiteNotStartedError("port taken")] * 3
    with pytest.raises(JobFailedError, match="port taken"):
        run_job(request_)
    results[:] = [JobFailedError("something else"), None]
    with pytest.raises(JobFailedError, match="something else"):
        run_job(request_)


def test_reply_timeout_counts_from_the_request(request_: JobRequest) -> None:
    assert request_.reply_deadline_unix_s is None
    with_timeout = request_.network.model_copy(update={"min_sites": 1, "reply_timeout_seconds": 40.0})
    timed_request = replace(request_, network=with_timeout, requested_unix_s=1000.0)
    assert timed_request.reply_deadline_unix_s == 1040.0
    assert replace(timed_request, deadline_unix_s=1020.0).reply_deadline_unix_s == 1020.0


def test_an_adapter_of_any_size_fits_into_a_job(request_: JobRequest, tmp_path: Path) -> None:
    """NVFlare refuses larger files than 10 MiB."""
    adapters = {"parent": bytes(range(256)) * 81920, "candidate": b"small"}
    folder = replace(request_, kind="evaluate", adapters=adapters).write_folder(tmp_path)
    config = folder / "server" / "config"
    job = JobFile.read(config / "job.json")
    assert {len(files) for files in job.adapters.values()} == {1, 3}
    for name, files in job.adapters.items():
        chunks = [(config / file).read_bytes() for file in files]
        assert max(map(len, chunks)) <= 10 << 20
        assert b"".join(chunks) == adapters[name]


def test_a_deadline_in_the_past_starts_nothing(request_: JobRequest) -> None:
    with pytest.raises(DeadlineExceededError):
        run_job(replace(request_, deadline_unix_s=time.time() - 1))
    assert list(request_.out_folder.iterdir()) == []
