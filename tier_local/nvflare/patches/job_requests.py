"""Validation of requests from sites' job processes to the server's job process.

Wraps: the server's callbacks for the `server_command` and `aux_communication` channels (installed by
`filtered_cell`).

Why: NVFlare trusts the identity that a request claims, copies its fields into the audit log, and aborts the
whole job when one site replies with a code in `ServerRunner.ABORT_RETURN_CODES`.

Tests: `tests/unit/tier_local/nvflare/patches/test_job_requests.py`.
"""

from typing import Any

from nvflare.apis.fl_constant import FLContextKey, ReservedKey, ReturnCode
from nvflare.apis.shareable import ReservedHeaderKey, Shareable
from nvflare.private.defs import CellChannel
from nvflare.private.fed.server.server_runner import ServerRunner

from tier_local.nvflare.patches.message_filter import MessageRefusedError

_MAX_FIELD_CHARACTERS = 200
"""Maximum length of a task name, task id or audit event id."""


def check_job_request(site: str, channel: str, request: Any) -> None:
    """Validate a site's request, and downgrade a job-aborting return code to a failure of that site.

    Args:
        site: The authenticated name of the sending site.
        channel: The NVFlare channel on which the request arrived.
        request: The decoded payload. Its return code may be changed in place.

    Raises:
        MessageRefusedError: It claims another identity, or a name or id is not short, printable text.
        AttributeError, TypeError, ValueError: It is malformed.
    """
    if not isinstance(request, Shareable):
        raise MessageRefusedError(f"{site} sent a request that is not a Shareable")
    if channel == CellChannel.AUX_COMMUNICATION:
        peer_props = request.get_peer_props()
    else:
        peer_props = request.get_peer_context().get_all_public_props()
    if peer_props.get(ReservedKey.IDENTITY_NAME) != site:
        raise MessageRefusedError(f"{site} claims another site's identity")
    for field in (
        request.get_header(ReservedHeaderKey.AUDIT_EVENT_ID, ""),
        request.get_header(FLContextKey.TASK_NAME, ""),
        request.get_cookie(FLContextKey.TASK_ID, ""),
    ):
        if not isinstance(field, str) or len(field) > _MAX_FIELD_CHARACTERS or not field.isprintable():
            raise MessageRefusedError(f"{site} sent an invalid task name or id")
    if request.get_return_code() in ServerRunner.ABORT_RETURN_CODES:
        request.set_return_code(ReturnCode.EXECUTION_EXCEPTION)
