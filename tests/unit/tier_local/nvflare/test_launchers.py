"""Tests for the limit on concurrent jobs at a site."""

from types import SimpleNamespace
from typing import Any

import pytest
from nvflare.app_common.job_launcher.client_process_launcher import ClientProcessJobLauncher

from tier_local.nvflare.launchers import MAX_JOBS, SiteJobLauncher


def test_concurrent_jobs_per_site_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each job may use as much memory as the hospital's policy permits."""
    monkeypatch.setattr(ClientProcessJobLauncher, "launch_job", lambda *_job: "started")
    jobs = [str(number) for number in range(MAX_JOBS)]
    context: Any = SimpleNamespace(get_engine=lambda: SimpleNamespace(get_all_job_ids=lambda: jobs))
    assert SiteJobLauncher().launch_job({}, context) == "started"
    jobs.append("one more")
    with pytest.raises(RuntimeError, match="8 jobs"):
        SiteJobLauncher().launch_job({}, context)
