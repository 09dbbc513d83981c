"""Tests for holding back the response to a site's task request."""

from typing import Any

from nvflare.apis.fl_constant import ServerCommandKey, ServerCommandNames
from nvflare.apis.shareable import Shareable
from nvflare.fuel.f3.cellnet.defs import MessageHeaderKey
from nvflare.fuel.f3.message import Message
from nvflare.private.defs import SpecialTaskName

from tier_local.nvflare.patches.long_polling import HeldResponses


def build_request(site: str) -> Any:
    return Message({MessageHeaderKey.TOPIC: ServerCommandNames.GET_TASK, MessageHeaderKey.ORIGIN: site})


def build_response(task: str = SpecialTaskName.TRY_AGAIN) -> Any:
    payload = Shareable()
    payload.set_header(ServerCommandKey.TASK_NAME, task)
    return Message({}, payload)


def test_task_is_sent_at_once() -> None:
    task = build_response("train")
    assert HeldResponses().handle(build_request("one.job"), lambda: task) is task


def test_each_site_has_one_held_response_until_a_task_is_scheduled() -> None:
    responses = HeldResponses()
    held = [
        responses.handle(build_request(site), build_response) for site in ("one.job", "two.job", "one.job")
    ]
    assert [each.done() for each in held] == [True, False, False]
    responses.release()
    assert all(isinstance(each.result(0), Message) for each in held)


def test_task_scheduled_during_the_request_is_not_missed() -> None:
    responses = HeldResponses()

    def respond() -> Any:
        responses.release()
        return build_response()

    assert isinstance(responses.handle(build_request("one.job"), respond), Message)
