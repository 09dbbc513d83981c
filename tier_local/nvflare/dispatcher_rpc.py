"""Remote calls to the server's `Dispatcher`, on a channel of NVFlare's own connections.

Extends: the server's cell, with the channel `dispatcher`. Nothing is replaced. `message_rules` says who may
call which method; no site may call any.

Why: NVFlare's public way to reach a running job, `do_app_command`, carries only JSON and holds the server's
global lock until the job replies. That rules out both adapter files and long polling.

Tests: `tests/integration/tier_local/nvflare/runners/test_production.py`.
"""

import time
from collections.abc import Callable, Collection
from functools import cache, partial
from pathlib import Path
from typing import Any, cast, get_type_hints

from nvflare.apis.event_type import EventType
from nvflare.apis.fl_component import FLComponent
from nvflare.apis.fl_constant import RunProcessKey, SystemComponents
from nvflare.apis.fl_context import FLContext
from nvflare.apis.job_def import JobMetaKey
from nvflare.apis.signal import Signal
from nvflare.apis.utils.job_utils import get_event_job_id
from nvflare.fuel.f3.cellnet.cell import Cell
from nvflare.fuel.f3.cellnet.defs import MessageHeaderKey, ReturnCode
from nvflare.fuel.f3.cellnet.fqcn import FQCN
from nvflare.fuel.f3.cellnet.utils import make_reply
from nvflare.fuel.f3.message import Message
from pydantic import TypeAdapter, ValidationError, validate_call
from pydantic_core import to_jsonable_python

from tier_local.common.errors import InnerRoundError, JobFailedError, ServerUnavailableError
from tier_local.common.network import MAX_SILENCE_S
from tier_local.nvflare.patches.message_rules import DISPATCHER_CHANNEL, MESSAGE_RULES
from tier_local.server.dispatcher import LONG_POLL_S, Dispatcher
from tier_local.server.offer_board import get_board
from tier_local.server.outcome import Outcome

JOBS_FOLDER = "dispatcher"
"""The dispatcher's folder in the server's workspace."""
_CALL_TIMEOUT_S = LONG_POLL_S + 20.0


class DispatcherService(FLComponent):  # type: ignore[misc] # NVFlare ships no types
    """NVFlare component that runs the dispatcher in the server's main process."""

    _dispatcher: Dispatcher | None = None

    def handle_event(self, event_type: str, fl_ctx: FLContext) -> None:
        """Start the dispatcher with the server, and tell it whenever an NVFlare job has ended."""
        if event_type == EventType.SYSTEM_START:
            engine = fl_ctx.get_engine()
            workspace = Path(fl_ctx.get_workspace().get_root_dir())
            self._dispatcher = Dispatcher(
                workspace / JOBS_FOLDER, partial(_includes_sites, engine), get_board(workspace)
            )
            serve_dispatcher(engine.server.cell, self._dispatcher)
        elif event_type in (EventType.JOB_ABORTED, EventType.JOB_COMPLETED) and self._dispatcher is not None:
            jobs = fl_ctx.get_engine().get_component(SystemComponents.JOB_MANAGER)
            meta = jobs.get_job(get_event_job_id(fl_ctx), fl_ctx).meta
            self._dispatcher.handle_exit(meta[JobMetaKey.JOB_NAME], meta[JobMetaKey.STATUS])


def _includes_sites(engine: Any, name: str, sites: Collection[str], since_unix_s: float) -> bool:
    # A site gets a new token whenever it restarts.
    tokens = {
        client.token
        for client in engine.get_clients()
        if client.name in sites and client.last_connect_time >= since_unix_s
    }
    cutoff_unix_s = time.time() - MAX_SILENCE_S
    silent = {client.token for client in engine.get_clients() if client.last_connect_time < cutoff_unix_s}
    for job_id, job in list(engine.job_runner.running_jobs.items()):
        if job.meta.get(JobMetaKey.JOB_NAME) == name and (process := engine.run_processes.get(job_id)):
            participants = set(process[RunProcessKey.PARTICIPANTS])
            return tokens <= participants and participants.isdisjoint(silent)
    return False


def serve_dispatcher(cell: Cell, dispatcher: Dispatcher) -> None:
    """Offer the dispatcher's methods that `message_rules` lists. Arguments are validated by their types."""
    for rule in MESSAGE_RULES:
        if rule.channel == DISPATCHER_CHANNEL:
            method = validate_call(getattr(dispatcher, rule.topic))
            cell.register_request_cb(channel=rule.channel, topic=rule.topic, cb=partial(_handle, method))


def _handle(method: Callable[..., object], request: Message) -> Message:
    try:
        body = {"result": _encode(method(*request.payload["args"], **request.payload["kwargs"]))}
    except ValidationError:
        body = {"error": "the request is malformed, or from another version of Collegium"}
    except (InnerRoundError, OSError) as error:
        body = {"error": Outcome.from_error(error).failure}
    return make_reply(ReturnCode.OK, body=body)


def connect_dispatcher(cell: Cell, abort: Signal | None = None) -> Dispatcher:
    """Return a proxy for the server's dispatcher.

    Its methods raise `ServerUnavailableError` if no response arrives, and `JobFailedError` if the call fails.

    Args:
        cell: The NVFlare cell of the node's admin session, or of a standing job's server process.
        abort: Ends a call when triggered.
    """
    return cast(Dispatcher, _Proxy(cell, abort))


class _Proxy:
    def __init__(self, cell: Cell, abort: Signal | None) -> None:
        self._cell, self._abort = cell, abort

    def __getattr__(self, method: str) -> Callable[..., object]:
        return partial(self._call, method)

    def _call(self, method: str, *args: object, **kwargs: object) -> object:
        arguments = {
            "args": [_encode(value) for value in args],
            "kwargs": {name: _encode(value) for name, value in kwargs.items()},
        }
        reply = self._cell.send_request(
            channel=DISPATCHER_CHANNEL,
            topic=method,
            target=FQCN.ROOT_SERVER,
            request=Message({}, arguments),
            timeout=_CALL_TIMEOUT_S,
            optional=True,
            abort_signal=self._abort,
        )
        if (code := reply.get_header(MessageHeaderKey.RETURN_CODE)) != ReturnCode.OK:
            raise ServerUnavailableError(f"the federation's server does not respond: {code}")
        if "error" in reply.payload:
            raise JobFailedError(reply.payload["error"])
        return _build_result_type(method).validate_python(reply.payload["result"])


@cache
def _build_result_type(method: str) -> TypeAdapter[object]:
    return TypeAdapter(get_type_hints(getattr(Dispatcher, method))["return"])


def _encode(value: object) -> object:
    return value if isinstance(value, bytes) else to_jsonable_python(value)
