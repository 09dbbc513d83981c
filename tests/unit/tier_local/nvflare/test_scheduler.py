"""Tests for how the scheduler handles sites that fail, restart or fall silent."""

import time
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest
from nvflare.apis.fl_constant import RunProcessKey
from nvflare.apis.shareable import Shareable
from nvflare.private.admin_defs import Message
from nvflare.private.defs import CellMessageHeaderKeys, JobFailureMsgKey, new_cell_message
from nvflare.private.fed.server import job_runner
from nvflare.private.fed.server.server_engine import ServerEngine

from tests.support.nvflare_patches import restore_nvflare
from tier_local.nvflare.patches.job_start import tolerate_missing_sites
from tier_local.nvflare.scheduler import (
    InnerJobScheduler,
    _drop_lost_sites,
    _handle_failure_report,
    _remove_stale_sessions,
)


def check_resources(reply: object) -> Any:
    """Return the scheduler's result for a single site's reply."""
    site = SimpleNamespace(token="T")
    admin_server = SimpleNamespace(
        timeout=1.0,
        send_requests=lambda *_arguments, **_named: [SimpleNamespace(client_name="one", reply=reply)],
    )
    cell = SimpleNamespace(core_cell=SimpleNamespace(failed_site_cells={"one"}))
    engine = SimpleNamespace(
        server=SimpleNamespace(admin_server=admin_server, cell=cell),
        get_client_from_name=lambda _site: site,
        _make_message_for_check_resource=lambda *_arguments: None,
    )
    context = SimpleNamespace(get_engine=lambda: engine)
    replies = InnerJobScheduler()._check_client_resources(SimpleNamespace(), {"one": {}}, context)
    assert cell.core_cell.failed_site_cells == set()
    return replies["one"]


def test_available_site_is_scheduled() -> None:
    ready = Shareable()
    ready.set_header("_is_resource_enough", True)
    ready.set_header("_resource_reserve_token", "R")
    assert check_resources(Message("reply", ready)) == (True, "R")


@pytest.mark.parametrize(
    "reply",
    [None, Message("reply", "yes"), Message("reply", None), Message("reply", Shareable({"__headers__": 7}))],
)
def test_malformed_reply_counts_as_unavailable(reply: object) -> None:
    """After an error here, NVFlare would never schedule another job."""
    assert check_resources(reply)[0] is False


def test_a_site_that_signs_out_while_a_job_starts_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """NVFlare would abort the job for all sites."""
    restore_nvflare(monkeypatch)
    clients = SimpleNamespace(get_all_clients_from_inputs=lambda _sites: (["one"], ["two"]))
    engine = SimpleNamespace(client_manager=clients)
    tolerate_missing_sites()
    assert ServerEngine.validate_targets(engine, ["one", "two"]) == (["one"], [])
    replies = job_runner.check_client_replies(replies=[], client_sites=["two"], command="start", strict=False)
    assert replies == []


def test_site_that_signs_in_again_keeps_one_session() -> None:
    tokens, clients = {"old": {}, "new": {}}, {"older": "one", "new": "one"}
    _remove_stale_sessions(
        SimpleNamespace(
            tokens=tokens,
            client_manager=SimpleNamespace(clients={"new": "one"}),
            admin_server=SimpleNamespace(
                get_client_tokens=lambda: [*clients], client_dead=lambda token: clients.pop(token, None)
            ),
            remove_client_data=lambda token: tokens.pop(token, None),
        )
    )
    assert (list(tokens), list(clients)) == (["new"], ["new"])


@pytest.mark.parametrize(
    ("silence_s", "min_sites", "dropped", "fails"),
    [
        pytest.param({"a": 0, "b": 20, "c": 0}, 1, set(), False, id="a late heartbeat"),
        pytest.param({"a": 0, "b": 50, "c-again": 0}, 1, {"b", "c"}, False, id="enough remain"),
        pytest.param({"a": 0, "b": 50, "c": 0}, 3, set(), False, id="a needed site may return"),
        pytest.param({"a": 0, "b-again": 0, "c-again": 0}, 2, set(), True, id="too many restarted"),
    ],
)
def test_a_job_waits_only_for_sites_that_it_needs_and_that_can_reply(
    silence_s: dict[str, int], min_sites: int, dropped: set[str], fails: bool
) -> None:
    participants = {token: SimpleNamespace(name=token) for token in "abc"}
    engine = Mock(run_processes={"job": {RunProcessKey.PARTICIPANTS: participants}})
    engine.job_runner.running_jobs = {"job": SimpleNamespace(min_sites=min_sites)}
    engine.get_clients.return_value = [
        SimpleNamespace(token=token, last_connect_time=time.time() - ago_s)
        for token, ago_s in silence_s.items()
    ]

    _drop_lost_sites(SimpleNamespace(get_engine=lambda: engine))

    assert {call.args[1] for call in engine.notify_dead_job.call_args_list} == dropped
    assert engine.job_runner.fail_run.called == fails


@pytest.mark.parametrize(
    ("token", "code", "min_sites", "dropped"),
    [("T", 101, 1, ["a"]), ("T", 0, 1, []), ("forged", 101, 1, []), ("T", 101, 2, [])],
)
def test_a_job_stops_waiting_for_a_site_that_reports_a_failed_process(
    token: str, code: int, min_sites: int, dropped: list[str]
) -> None:
    engine, job = MagicMock(), SimpleNamespace(job_id="job", min_sites=min_sites, deploy_map={"": ["a", "b"]})
    engine.get_component().get_job.return_value = job
    engine.server.client_manager.clients = {"T": SimpleNamespace(name="a")}
    payload = {JobFailureMsgKey.JOB_ID: "job", JobFailureMsgKey.CODE: code}

    _handle_failure_report(new_cell_message({CellMessageHeaderKeys.TOKEN: token}, payload), engine)

    assert [call.args[1] for call in engine.notify_dead_job.call_args_list] == dropped
    assert engine.server.process_job_failure.called == (min_sites == 2)
