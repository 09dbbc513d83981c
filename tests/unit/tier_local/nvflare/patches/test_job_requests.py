"""Tests for how the server's job process filters a site's requests before NVFlare sees them."""

from typing import Any

import pytest
from nvflare.apis.fl_context import FLContext
from nvflare.apis.shareable import Shareable

from tier_local.nvflare.patches.job_requests import check_job_request
from tier_local.nvflare.patches.message_filter import MessageRefusedError


def make_reply(site: str = "one", **headers: Any) -> Shareable:
    """Return a reply as NVFlare sends it, with both of its sender fields set."""
    context = FLContext()
    context.set_public_props({"__identity_name__": site})
    shareable = Shareable()
    shareable.set_peer_context(context)
    shareable.set_peer_props({"__identity_name__": site})
    for name, value in headers.items():
        shareable.set_header(f"__{name}__", value)
    return shareable


@pytest.mark.parametrize("channel", ["server_command", "aux_communication"])
def test_site_cannot_impersonate_another(channel: str) -> None:
    check_job_request("one", channel, make_reply(cookie_jar={"__task_id__": "T"}, audit_event_id="E"))
    with pytest.raises(MessageRefusedError, match="identity"):
        check_job_request("one", channel, make_reply("two"))


@pytest.mark.parametrize(
    "headers",
    [
        {"audit_event_id": "E]\n[E:forged][U:admin]"},
        {"task_name": "x" * 1_000_000},
        {"cookie_jar": {"__task_id__": ["T"]}},
    ],
)
def test_no_site_writes_into_the_servers_audit_log(headers: dict[str, Any]) -> None:
    with pytest.raises(MessageRefusedError, match="invalid task"):
        check_job_request("one", "server_command", make_reply(**headers))


@pytest.mark.parametrize("code", ["UNSAFE_JOB", "TASK_UNKNOWN", "RUN_MISMATCH"])
def test_site_return_code_cannot_abort_the_job(code: str) -> None:
    """NVFlare would abort it for all sites."""
    failed = make_reply(rc=code)
    check_job_request("one", "server_command", failed)
    assert failed.get_return_code() == "EXECUTION_EXCEPTION"
