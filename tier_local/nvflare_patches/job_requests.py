"""What the server's process of a job takes of the sites' processes: words for themselves, and few of them.

NVFlare believes what a request says of its sender, writes its words into the audit log, and ends the job for
all when one site's answer has a certain return code.
"""

from typing import Any

from nvflare.apis.fl_constant import FLContextKey, ReservedKey, ReturnCode
from nvflare.apis.shareable import ReservedHeaderKey, Shareable
from nvflare.private.defs import CellChannel
from nvflare.private.fed.server.server_runner import ServerRunner

from tier_local.nvflare_patches.message_filter import MessageRefusedError

_MAX_FIELD_CHARACTERS = 200
"""Of a task's name or number."""


def check_job_request(site: str, channel: str, request: Any) -> None:
    """Let a request of a site's process pass; an answer with which the site fails is its own failure.

    Raises:
        Refused: it speaks for another, or brings more than words where words belong.
        AttributeError, TypeError, ValueError: it makes no sense.
    """
    if not isinstance(request, Shareable):
        raise MessageRefusedError(f"{site} does not send what NVFlare sends")
    if channel == CellChannel.AUX_COMMUNICATION:
        peer_props = request.get_peer_props()
    else:
        peer_props = request.get_peer_context().get_all_public_props()
    if peer_props.get(ReservedKey.IDENTITY_NAME) != site:
        raise MessageRefusedError(f"{site} speaks for another")
    for field in (
        request.get_header(ReservedHeaderKey.AUDIT_EVENT_ID, ""),
        request.get_header(FLContextKey.TASK_NAME, ""),
        request.get_cookie(FLContextKey.TASK_ID, ""),
    ):
        if not isinstance(field, str) or len(field) > _MAX_FIELD_CHARACTERS or not field.isprintable():
            raise MessageRefusedError(f"{site} does not name a task")
    if request.get_return_code() in ServerRunner.ABORT_RETURN_CODES:
        request.set_return_code(ReturnCode.EXECUTION_EXCEPTION)
