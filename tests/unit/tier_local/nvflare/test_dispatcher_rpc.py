"""A standing job is reused only while it runs at exactly the sites that are alive."""

import time
from types import SimpleNamespace

import pytest
from nvflare.apis.client import Client
from nvflare.apis.fl_constant import RunProcessKey
from nvflare.apis.job_def import JobMetaKey

from tier_local.nvflare.dispatcher_rpc import _includes_sites


@pytest.mark.parametrize(
    ("is_participant", "silent_s", "is_reusable"),
    [(True, 5, True), (True, 90, False), (False, 5, False), (False, 400, True)],
)
def test_reuse_follows_the_sites_heartbeats(is_participant: bool, silent_s: int, is_reusable: bool) -> None:
    site = Client("hospital", "token")
    site.last_connect_time = time.time() - silent_s
    engine = SimpleNamespace(
        get_clients=lambda: [site],
        job_runner=SimpleNamespace(running_jobs={"id": SimpleNamespace(meta={JobMetaKey.JOB_NAME: "job"})}),
        run_processes={"id": {RunProcessKey.PARTICIPANTS: {site.token: site} if is_participant else {}}},
    )
    assert _includes_sites(engine, "job", [site.name], time.time() - 300) == is_reusable
