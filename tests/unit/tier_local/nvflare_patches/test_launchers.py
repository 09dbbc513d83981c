"""How many jobs a server can start at a site."""

from types import SimpleNamespace
from typing import Any

import pytest
from nvflare.app_common.job_launcher.client_process_launcher import ClientProcessJobLauncher

from tier_local.nvflare_patches.launchers import MAX_JOBS, SiteJobLauncher


def test_a_site_runs_few_jobs_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each may have as much memory as the hospital's policy permits."""
    monkeypatch.setattr(ClientProcessJobLauncher, "launch_job", lambda *_job: "started")
    jobs = [str(number) for number in range(MAX_JOBS)]
    context: Any = SimpleNamespace(get_engine=lambda: SimpleNamespace(get_all_job_ids=lambda: jobs))
    assert SiteJobLauncher().launch_job({}, context) == "started"
    jobs.append("one more")
    with pytest.raises(RuntimeError, match="8 jobs"):
        SiteJobLauncher().launch_job({}, context)
