"""Tests for a job request's deadlines."""

import time
from dataclasses import replace
from pathlib import Path

import pytest

from tier_local.errors import DeadlineExceededError
from tier_local.network import Network, Site
from tier_local.runners.commands import run_job
from tier_local.runners.request import JobRequest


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
        purpose="test",
    )


def test_reply_timeout_counts_from_the_request(request_: JobRequest) -> None:
    assert request_.reply_deadline_unix_s is None
    with_timeout = request_.network.model_copy(update={"min_sites": 1, "reply_timeout_seconds": 40.0})
    timed_request = replace(request_, network=with_timeout, requested_unix_s=1000.0)
    assert timed_request.reply_deadline_unix_s == 1040.0
    # The sites that did reply must still make the deadline.
    assert replace(timed_request, deadline_unix_s=1020.0).reply_deadline_unix_s == 1018.0


def test_a_deadline_in_the_past_starts_nothing(request_: JobRequest) -> None:
    with pytest.raises(DeadlineExceededError):
        run_job(replace(request_, deadline_unix_s=time.time() - 1))
    assert list(request_.out_folder.iterdir()) == []
