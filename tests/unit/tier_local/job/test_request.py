"""Tests for a job request's deadlines and files."""

import time
from dataclasses import replace
from pathlib import Path

import pytest

from tier_local.errors import DeadlineExceededError
from tier_local.job.exchange import JobFile
from tier_local.job.request import JobRequest
from tier_local.network import Network, Site
from tier_local.runners.commands import run_job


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
