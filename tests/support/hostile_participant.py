"""A hospital that joins a job and attacks it from within: ``hostile_participant.py KIT ATTACK``.

It authenticates, accepts the next job like an honest site, and runs one attack. Against unpatched NVFlare,
each attack ends the network's rounds or fills the server's memory or logs. The hospital then fails the job's
tasks, so that nobody waits for it. When stdin closes, it prints the replies as JSON; none if it did not
attack.
"""

import itertools
import json
import os
import queue
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from nvflare.apis.dxo import DataKind
from nvflare.apis.fl_constant import (
    FLContextKey,
    ReservedKey,
    ReservedTopic,
    ReturnCode,
    ServerCommandKey,
    ServerCommandNames,
)
from nvflare.apis.fl_context import FLContext
from nvflare.apis.shareable import ReservedHeaderKey, Shareable
from nvflare.fuel.f3.cellnet import cell as cell_module
from nvflare.fuel.f3.cellnet.defs import CellChannel, CellChannelTopic, MessageHeaderKey, MessageType
from nvflare.fuel.f3.cellnet.defs import ReturnCode as CellReturnCode
from nvflare.fuel.f3.cellnet.utils import make_reply
from nvflare.fuel.f3.message import Message
from nvflare.fuel.f3.streaming.stream_const import StreamHeaderKey
from nvflare.private import admin_defs
from nvflare.private.defs import (
    CellMessageHeaderKeys,
    JobFailureMsgKey,
    RequestHeader,
    SpecialTaskName,
    TrainingTopic,
    new_cell_message,
)
from nvflare.private.fed.utils.fed_utils import fobs_initialize
from nvflare.private.scheduler_constants import ShareableHeader

from tests.support.federation import NETWORK
from tests.support.hostile_hospital import HostileSite, encode_as_dataclass, repeated_cookie
from tier_local.nvflare.patches.message_rules import STREAM, STREAM_ACK
from tier_local.nvflare.provisioning.kit import Kit

FORGED = "[E:forged]"
"""A log line prefix that must never appear in the server's logs."""

_COMMAND = "hostile_command"
_SECONDS = 10.0
_JOB_SECONDS = 60.0
_TRY_AGAIN_SECONDS = 0.1
_CONCURRENCY = 12


class HostileParticipant(HostileSite):
    """A site that accepts every command, and corrupts its reply to the command ``spoils``."""

    def __init__(
        self, kit: Kit, spoils: str | None, spoil: Callable[["HostileParticipant", Message], None]
    ) -> None:
        self._spoils, self._spoil = spoils, spoil
        self._jobs: queue.SimpleQueue[str] = queue.SimpleQueue()
        self.replies: list[Any] = []
        super().__init__(kit, "hospital-1")
        self.site.core_cell.add_outgoing_reply_filter("*", "*", self._spoil_reply)

    def handle_command(self, command: Message) -> Message:
        """Accept the command."""
        topic, reply = command.payload.topic, admin_defs.ok_reply()
        if topic == TrainingTopic.CHECK_RESOURCE:
            self._jobs.put(command.payload.get_header(RequestHeader.JOB_ID))
            can = Shareable()
            can.set_header(ShareableHeader.IS_RESOURCE_ENOUGH, True)
            can.set_header(ShareableHeader.RESOURCE_RESERVE_TOKEN, "T")
            reply = admin_defs.Message("reply", can)
        return new_cell_message({_COMMAND: topic}, reply)

    def _spoil_reply(self, reply: Message) -> None:
        command = reply.headers.pop(_COMMAND, None)
        if command is not None and command == self._spoils:
            self._spoil(self, reply)
            self.replies.append(command)

    def join_job(self) -> None:
        """Wait for the next job, and connect to its server process."""
        self.connect_to_job(self._jobs.get(timeout=_JOB_SECONDS))
        end = time.monotonic() + _JOB_SECONDS
        heard = (CellReturnCode.OK, CellReturnCode.UNAUTHENTICATED)
        while self.send(ReservedTopic.SYNC_RUNNER, seconds=1.0)[0] not in heard and time.monotonic() < end:
            time.sleep(_TRY_AGAIN_SECONDS)

    def honest_payload(self, code: str | None = None, run: str | None = None, **headers: Any) -> Shareable:
        """Return the payload that an honest job process would send, plus ``headers``."""
        own = {ReservedKey.IDENTITY_NAME: self.site.get_fqcn(), FLContextKey.CURRENT_RUN: run or self.job_id}
        context, payload = FLContext(), Shareable()
        context.set_public_props(own)
        payload.set_peer_context(context)
        payload.set_peer_props(own)
        if code is not None:
            payload.set_return_code(code)
        for name, value in headers.items():
            payload.set_header(name, value)
        return payload

    def send(
        self, topic: str, what: Shareable | bytes | None = None, seconds: float = _SECONDS
    ) -> tuple[Any, Any]:
        """Send to the server's job process, bytes unencoded; return the reply's code and payload."""
        is_command = topic in (ServerCommandNames.GET_TASK, ServerCommandNames.SUBMIT_UPDATE)
        request = (
            Message({StreamHeaderKey.PAYLOAD_ENCODING: "fobs"}, what)
            if isinstance(what, bytes)
            else new_cell_message({}, self.honest_payload() if what is None else what)
        )
        reply = self.job.send_request(
            channel=CellChannel.SERVER_COMMAND if is_command else CellChannel.AUX_COMMUNICATION,
            topic=topic,
            target=f"server.{self.job_id}",
            request=request,
            timeout=seconds,
        )
        return reply.get_header(MessageHeaderKey.RETURN_CODE), reply.payload

    def send_as_site(self, topic: str, what: Any, **headers: Any) -> Any:
        """Send to the server's main process, and return the reply's code."""
        reply = self.site.send_request(
            channel=CellChannel.SERVER_MAIN,
            topic=topic,
            target="server",
            request=new_cell_message({CellMessageHeaderKeys.PROJECT_NAME: NETWORK, **headers}, what),
            timeout=_SECONDS,
        )
        return reply.get_header(MessageHeaderKey.RETURN_CODE)

    def fail_at(self, task: Shareable) -> Any:
        """Report failure for a task, unless it is a control task, and return its name."""
        name = task.get_header(ServerCommandKey.TASK_NAME)
        if name not in (SpecialTaskName.END_RUN, SpecialTaskName.TRY_AGAIN):
            failure = self.honest_payload(ReturnCode.EXECUTION_EXCEPTION, **{FLContextKey.TASK_NAME: name})
            failure.set_cookie_jar(task.get_cookie_jar())
            self.send(ServerCommandNames.SUBMIT_UPDATE, failure)
        return name

    def fail_at_tasks(self) -> None:
        """Fail every task until the job ends."""
        end = time.monotonic() + _JOB_SECONDS
        while time.monotonic() < end:
            code, task = self.send(ServerCommandNames.GET_TASK, seconds=_JOB_SECONDS)
            if code != CellReturnCode.OK or self.fail_at(task) == SpecialTaskName.END_RUN:
                return
            time.sleep(_TRY_AGAIN_SECONDS)


def _without_headers(_hospital: HostileParticipant, reply: Message) -> None:
    reply.payload.headers = None


def _without_a_body(_hospital: HostileParticipant, reply: Message) -> None:
    del reply.payload.body


def _as_goodbye(_hospital: HostileParticipant, reply: Message) -> None:
    reply.payload = 7
    reply.add_headers({MessageHeaderKey.CHANNEL: CellChannel.CELLNET, MessageHeaderKey.TOPIC: "bye"})


def _as_undelivered(hospital: HostileParticipant, reply: Message) -> None:
    reply.payload = 7
    sent = {
        MessageHeaderKey.DESTINATION: hospital.site.get_fqcn(),
        MessageHeaderKey.MSG_TYPE: MessageType.REQ,
        MessageHeaderKey.CHANNEL: CellChannel.CLIENT_MAIN,
        MessageHeaderKey.TOPIC: CellChannel.CLIENT_MAIN,
    }
    reply.add_headers(
        {MessageHeaderKey.MSG_TYPE: MessageType.RETURN, MessageHeaderKey.ORIGINAL_HEADERS: sent}
    )


def _after_signing_out(hospital: HostileParticipant, _reply: Message) -> None:
    gone = Shareable()
    gone.set_peer_context(FLContext())
    hospital.send_as_site(CellChannelTopic.Quit, gone)


REPLY_ATTACKS: dict[str, tuple[str, Callable[[HostileParticipant, Message], None]]] = {
    "deployed-without-headers": (TrainingTopic.DEPLOY, _without_headers),
    "started-without-a-body": (TrainingTopic.START_JOB, _without_a_body),
    "deployed-as-a-goodbye": (TrainingTopic.DEPLOY, _as_goodbye),
    "deployed-as-undelivered": (TrainingTopic.DEPLOY, _as_undelivered),
    "signs-out-while-it-says-yes": (TrainingTopic.CHECK_RESOURCE, _after_signing_out),
}
"""Attacks through the reply to a server command."""


def _fatal_return_code(hospital: HostileParticipant) -> None:
    failure = hospital.honest_payload(ReturnCode.UNSAFE_JOB)
    hospital.replies.append(hospital.send(ServerCommandNames.SUBMIT_UPDATE, failure)[0])


def _unexpected_decomposer(hospital: HostileParticipant) -> None:
    value = encode_as_dataclass(DataKind)
    hospital.replies.append(hospital.send(ReservedTopic.SYNC_RUNNER, value)[0])


def _repeated_cookies(hospital: HostileParticipant) -> None:
    """Send cookies that expand to 12 GB if the server echoes them."""
    props = {ReservedKey.IDENTITY_NAME: hospital.site.get_fqcn(), FLContextKey.CURRENT_RUN: hospital.job_id}
    many = repeated_cookie(b"x" * (6 << 20), 2000, **{ReservedHeaderKey.PEER_PROPS: props})
    read, cell_module.decode_payload = cell_module.decode_payload, lambda *_args, **_more: None
    try:
        hospital.replies.append(hospital.send(ReservedTopic.SYNC_RUNNER, many)[0])
    finally:
        cell_module.decode_payload = read


def _audit_log_injection(hospital: HostileParticipant) -> None:
    text = f"x]\n{FORGED}[U:admin][A:delete_job]" + "y" * 1_000_000
    for _ in range(20):
        reply = hospital.honest_payload(**{ReservedHeaderKey.AUDIT_EVENT_ID: text})
        hospital.replies.append(hospital.send(ServerCommandNames.SUBMIT_UPDATE, reply)[0])


def _log_injection(hospital: HostileParticipant) -> None:
    """Inject a forged line through every field that NVFlare logs."""
    text = f"x\n{FORGED}"
    for payload in (
        hospital.honest_payload(text),
        hospital.honest_payload(**{ReservedHeaderKey.TASK_ID: text}),
        hospital.honest_payload(**{ReservedHeaderKey.COOKIE_JAR: {ReservedHeaderKey.WORKFLOW: text}}),
        hospital.honest_payload(run=text),
    ):
        for topic in _TOPICS:
            hospital.replies.append(hospital.send(topic, payload)[0])


def _nonsense(hospital: HostileParticipant) -> None:
    """Put garbage into each field of each message. The job waits until the site asks for a task."""
    for topic, part, value in itertools.product(_TOPICS, _PARTS, _NONSENSE):
        hospital.replies.append(hospital.send(topic, hospital.honest_payload(**{part: value}))[0])
    for topic, value in itertools.product(_TOPICS_OF_A_SITE, _NONSENSE):
        hospital.replies.append(hospital.send_as_site(topic, value))
        named = {CellMessageHeaderKeys.JOB_IDS: value, CellMessageHeaderKeys.CLIENT_TYPE: value}
        hospital.replies.append(hospital.send_as_site(topic, hospital.honest_payload(), **named))
        report = {JobFailureMsgKey.JOB_ID: hospital.job_id, JobFailureMsgKey.CODE: value}
        hospital.replies.append(hospital.send_as_site(topic, report))


def _ignore_first_task(hospital: HostileParticipant) -> None:
    """Ignore the first task and fail the next, which arrives while NVFlare waits for the first."""
    end, first = time.monotonic() + _JOB_SECONDS, None
    while time.monotonic() < end:
        _, task = hospital.send(ServerCommandNames.GET_TASK, seconds=_JOB_SECONDS)
        name = task.get_header(ReservedHeaderKey.TASK_ID)
        if name and not first:
            # A hospital that connects late gets no second task.
            hospital.replies.append(first := name)
        if name != first:
            hospital.replies.append(hospital.fail_at(task))
            return
        time.sleep(_TRY_AGAIN_SECONDS)


def _no_receipts(hospital: HostileParticipant) -> None:
    """Acknowledge no reply; NVFlare keeps each one in a large buffer for retransmission."""
    hospital.job.core_cell.add_outgoing_request_filter(
        STREAM, STREAM_ACK, lambda _receipt: make_reply(CellReturnCode.INVALID_REQUEST)
    )

    def request_heartbeat(_: int) -> None:
        hospital.replies.append(hospital.send(ReservedTopic.JOB_HEART_BEAT, seconds=1.0)[0])

    with ThreadPoolExecutor(_CONCURRENCY) as pool:
        list(pool.map(request_heartbeat, range(2000)))


_TOPICS = (
    *(ReservedTopic.SYNC_RUNNER, ReservedTopic.JOB_HEART_BEAT, ReservedTopic.TASK_CHECK),
    ServerCommandNames.SUBMIT_UPDATE,
)
_TOPICS_OF_A_SITE = (
    *(CellChannelTopic.HEART_BEAT, CellChannelTopic.REPORT_JOB_FAILURE),
    *(CellChannelTopic.Challenge, CellChannelTopic.Register),
)
_PARTS = (
    *(ReservedHeaderKey.PEER_PROPS, ReservedHeaderKey.PEER_CTX, ReservedHeaderKey.RC),
    *(ReservedHeaderKey.COOKIE_JAR, ReservedHeaderKey.TASK_ID, FLContextKey.TASK_NAME),
    *(ReservedHeaderKey.AUDIT_EVENT_ID, ReservedHeaderKey.MSG_ROOT_ID, ServerCommandKey.FL_CLIENT),
)
_NONSENSE = (None, b"x", 2**64 - 1, float("nan"), -1, [], {}, {"a": [7]}, "hospital-1", "x" * 1_000_000)


REQUEST_ATTACKS: dict[str, Callable[[HostileParticipant], None]] = {
    "fatal-return-code": _fatal_return_code,
    "way-of-writing-a-type": _unexpected_decomposer,
    "repeated-cookies": _repeated_cookies,
    "lines-for-the-audit-log": _audit_log_injection,
    "lines-for-the-log": _log_injection,
    "nonsense": _nonsense,
    "no-receipts": _no_receipts,
    "no-reply-to-the-first-task": _ignore_first_task,
}
"""Attacks through the requests of the hospital's job process."""

ATTACKS = (*REPLY_ATTACKS, *REQUEST_ATTACKS)


def take_part(hospital: HostileParticipant, attack: str) -> None:
    """Join the next job and run the attack."""
    hospital.join_job()
    if attack in REQUEST_ATTACKS:
        REQUEST_ATTACKS[attack](hospital)
    hospital.fail_at_tasks()


def main(kit: str, attack: str) -> None:
    """Attack until the standard input ends."""
    fobs_initialize()
    hospital = HostileParticipant(Kit.load(Path(kit)), *REPLY_ATTACKS.get(attack, (None, lambda *_: None)))
    threading.Thread(target=take_part, args=(hospital, attack), daemon=True).start()
    sys.stdin.read()
    sys.stdout.write(json.dumps(hospital.replies))
    sys.stdout.flush()
    # NVFlare's threads would not let it end.
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
