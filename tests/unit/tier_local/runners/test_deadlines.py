"""Tests for a job's deadlines."""

import time
from pathlib import Path

import pytest

from contracts.digests import ZERO_DIGEST
from contracts.job import Job
from tests.support.local_policies import make_spec
from tier_local.common.errors import DeadlineExceededError
from tier_local.common.network import Network, Site
from tier_local.runners.commands import run_job

NETWORK = Network(name="aurora", sites=(Site(name="one"),), environment="production", admin_kit=Path("kit"))


@pytest.mark.parametrize(
    ("timeout_s", "deadline_unix_s", "expected"),
    [(40, 2000, 1040), (40, 1020, 1018), (None, 1020, 1030)],
    ids=["from the request", "leaves time to aggregate", "ends an abandoned job"],
)
def test_reply_deadline(
    monkeypatch: pytest.MonkeyPatch, timeout_s: float | None, deadline_unix_s: float, expected: float
) -> None:
    monkeypatch.setattr(time, "time", lambda: 1000)
    network = NETWORK.model_copy(update={"reply_timeout_seconds": timeout_s})
    assert network.build_roster(deadline_unix_s).reply_deadline_unix_s == expected


def test_a_deadline_in_the_past_starts_nothing(tmp_path: Path) -> None:
    job = Job(kind="statistics", spec=make_spec(), parent_digest=ZERO_DIGEST, deadline_unix_s=time.time() - 1)
    with pytest.raises(DeadlineExceededError):
        run_job(NETWORK, job, {}, tmp_path)
    assert list(tmp_path.iterdir()) == []
