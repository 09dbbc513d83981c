"""Allowlist of NVFlare's messages: who may send each channel and topic to whom.

This module patches nothing; `message_filter` applies the table to every incoming message. Unlisted messages
are refused, as are those listed without a route. The topic `*` covers a whole channel. Running this module
prints `docs/reference/nvflare-messages.md`.

Tests: `tests/unit/tier_local/nvflare/patches/test_message_filter.py`, which also checks that every topic of
the installed NVFlare is listed.
"""

import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum


class CellRole(StrEnum):
    """The role of a cell (an NVFlare messaging endpoint) in its federation."""

    SERVER = "server"
    SERVER_JOB = "server's job"
    SITE = "site"
    SITE_JOB = "site's job"
    NODE = "node"


Route = tuple[CellRole, CellRole]
"""A sender and a receiver."""

_SITE_TO_SERVER: Route = (CellRole.SITE, CellRole.SERVER)
_NODE_TO_SERVER: Route = (CellRole.NODE, CellRole.SERVER)
_SERVER_TO_SITE: Route = (CellRole.SERVER, CellRole.SITE)
_SITE_TO_OWN_JOB: Route = (CellRole.SITE, CellRole.SITE_JOB)
_OWN_JOB_TO_SITE: Route = (CellRole.SITE_JOB, CellRole.SITE)
_SERVER_TO_OWN_JOB: Route = (CellRole.SERVER, CellRole.SERVER_JOB)
_OWN_JOB_TO_SERVER: Route = (CellRole.SERVER_JOB, CellRole.SERVER)
_SITE_JOB_TO_SERVER_JOB: Route = (CellRole.SITE_JOB, CellRole.SERVER_JOB)
_SERVER_JOB_TO_SITE_JOB: Route = (CellRole.SERVER_JOB, CellRole.SITE_JOB)
_STREAMS = (
    *(_SITE_JOB_TO_SERVER_JOB, _SERVER_JOB_TO_SITE_JOB, _NODE_TO_SERVER, (CellRole.SERVER, CellRole.NODE)),
    *(_SERVER_TO_OWN_JOB, _OWN_JOB_TO_SERVER),
)
_UNDELIVERED = (
    *_STREAMS,
    _SITE_TO_OWN_JOB,
    (CellRole.SITE, CellRole.SERVER_JOB),
    (CellRole.SERVER, CellRole.SITE_JOB),
)
"""A parent process also reports failed deliveries: for its job, and to it when the server is down."""
_NEIGHBOURS = (
    *(_SITE_TO_SERVER, _SERVER_TO_SITE, _NODE_TO_SERVER, (CellRole.SERVER, CellRole.NODE)),
    *(_SITE_TO_OWN_JOB, _OWN_JOB_TO_SITE, _SERVER_TO_OWN_JOB, _OWN_JOB_TO_SERVER),
    *((CellRole.SITE_JOB, CellRole.SERVER), (CellRole.SERVER, CellRole.SITE_JOB)),
)

ADMIN_CHANNEL = "admin"
"""Channel of the server's admin commands to a site. Their topic is in the payload, not the headers."""
DISPATCHER_CHANNEL = "dispatcher"
"""Collegium's own channel. Its topics are the methods of `tier_local.server.dispatcher.Dispatcher`."""
STREAM = "sm__STREAM"
STREAM_DATA = "sm__DATA"
"""Carries chunks of messages of other channels. The rule of the carried message applies."""
STREAM_ACK = "sm__ACK"
STREAM_ERROR = "sm__ERROR"
REPLY_CHANNEL = "return_only"
"""Channel of streamed replies. Their topic is the request's `channel:topic`."""


@dataclass(frozen=True)
class MessageRule:
    """A kind of message, what it does, and its permitted routes (none means always refused)."""

    channel: str
    topic: str
    description: str
    routes: tuple[Route, ...] = ()


def _refused(channel: str, topics: Mapping[str, str]) -> Iterator[MessageRule]:
    """Yield a rule without routes for each topic; `topics` maps topics to descriptions."""
    return (MessageRule(channel, topic, description) for topic, description in topics.items())


MESSAGE_RULES: tuple[MessageRule, ...] = (
    MessageRule(
        "task", "challenge", "asks the server to authenticate itself", (_SITE_TO_SERVER, _NODE_TO_SERVER)
    ),
    MessageRule("task", "register", "logs in", (_SITE_TO_SERVER, _NODE_TO_SERVER)),
    MessageRule(
        "task", "heart_beat", "reports that the site is alive, and its running jobs", (_SITE_TO_SERVER,)
    ),
    MessageRule(
        "task", "report_job_failure", "reports how the site's job process exited", (_SITE_TO_SERVER,)
    ),
    MessageRule("task", "quit", "logs out", (_SITE_TO_SERVER,)),
    MessageRule(
        ADMIN_CHANNEL, "scheduler.check_resource", "asks whether the site can take a job", (_SERVER_TO_SITE,)
    ),
    MessageRule(ADMIN_CHANNEL, "scheduler.cancel_resource", "cancels that reservation", (_SERVER_TO_SITE,)),
    MessageRule(ADMIN_CHANNEL, "train.deploy", "deploys a job", (_SERVER_TO_SITE,)),
    MessageRule(ADMIN_CHANNEL, "train.start_job", "starts a job", (_SERVER_TO_SITE,)),
    MessageRule(ADMIN_CHANNEL, "train.abort", "aborts a job", (_SERVER_TO_SITE,)),
    MessageRule(ADMIN_CHANNEL, "train.check_status", "asks which jobs run", (_SERVER_TO_SITE,)),
    MessageRule(
        ADMIN_CHANNEL, "train.notify_job_status", "reports a job's status to its site", (_OWN_JOB_TO_SITE,)
    ),
    *_refused(
        ADMIN_CHANNEL,
        {
            "sys.shell": "runs a shell command",
            "sys.info": "reports the machine's resources",
            "sys.report_env": "reports the environment",
            "sys.report_version": "reports installed versions",
            "sys.configure_site_log": "changes the logging configuration",
            "resource_manager.report_resources": "reports the machine's resources",
            "comp_caller.call": "calls a method of a component",
            "info.show_stats": "shows a job's statistics",
            "info.show_errors": "shows a job's errors",
            "info.reset_errors": "clears a job's errors",
            "control.do_command": "aborts tasks",
            "train.abort_task": "aborts a task",
            "scheduler.allocate_resource": "allocates resources",
            "train.configure_job_log": "changes the logging configuration",
            "train.delete_run": "deletes a job's folder",
            "train.get_scopes": "lists privacy scopes",
            "train.restart": "restarts the site",
            "train.set_job_id": "renames a job",
            "train.shutdown": "shuts down the site",
            "train.start": "starts a job (legacy)",
        },
    ),
    MessageRule("client_command", "abort", "aborts the site's own job", (_SITE_TO_OWN_JOB,)),
    *_refused(
        "client_command",
        {
            "abort_task": "aborts a task",
            "check_status": "asks for a job's status",
            "configure_job_log": "changes the logging configuration",
            "reset_errors": "clears a job's errors",
            "show_errors": "shows a job's errors",
            "show_stats": "shows a job's statistics",
            "shutdown": "shuts down a job's process",
        },
    ),
    MessageRule("server_command", "get_task", "asks for a task", (_SITE_JOB_TO_SERVER_JOB,)),
    MessageRule("server_command", "submit_update", "submits a task's result", (_SITE_JOB_TO_SERVER_JOB,)),
    MessageRule("server_command", "abort", "aborts a job", (_SERVER_TO_OWN_JOB,)),
    MessageRule(
        "server_command", "handle_dead_job", "reports that a site's job process died", (_SERVER_TO_OWN_JOB,)
    ),
    *_refused(
        "server_command",
        {
            "app_command": "calls a command of a job",
            "aux_communicate": "sends an auxiliary message (legacy)",
            "aux_send": "sends an auxiliary message (legacy)",
            "configure_job_log": "changes the logging configuration",
            "get_clients": "returns the sites' session tokens",
            "get_errors": "shows a job's errors",
            "get_run_info": "returns information about a job",
            "heartbeat": "reports that the job's parent process is alive",
            "reset_errors": "clears a job's errors",
            "server_state": "changes the server's state",
            "show_stats": "shows a job's statistics",
            "shutdown": "shuts down a job's process",
            "update_run_status": "reports that a job has ended",
        },
    ),
    MessageRule(
        "server_parent_listener", "get_clients", "asks for the sites of the job", (_OWN_JOB_TO_SERVER,)
    ),
    MessageRule(
        "server_parent_listener", "heartbeat", "reports that the job is alive", (_OWN_JOB_TO_SERVER,)
    ),
    MessageRule(
        "server_parent_listener", "update_run_status", "reports that the job has ended", (_OWN_JOB_TO_SERVER,)
    ),
    MessageRule(
        "aux_communication", "__sync_runner__", "asks whether the job has started", (_SITE_JOB_TO_SERVER_JOB,)
    ),
    MessageRule(
        "aux_communication",
        "__job_heartbeat__",
        "reports that the site's job is alive",
        (_SITE_JOB_TO_SERVER_JOB,),
    ),
    MessageRule(
        "aux_communication",
        "__task_check__",
        "asks whether a result is still needed",
        (_SITE_JOB_TO_SERVER_JOB,),
    ),
    MessageRule(
        "aux_communication", "__end_run__", "announces the end of the job", (_SERVER_JOB_TO_SITE_JOB,)
    ),
    MessageRule("aux_communication", "ObjectStreamer.Request", "uploads a job's files", (_NODE_TO_SERVER,)),
    MessageRule("aux_communication", "ObjectStreamer.Abort", "cancels that upload", (_NODE_TO_SERVER,)),
    MessageRule("aux_communication", "RM.RELIABLE_REQUEST", "wraps another message, with retries"),
    MessageRule("aux_communication", "RM.RELIABLE_REPLY", "wraps the reply to such a message"),
    MessageRule("aux_communication", "__abort_task__", "aborts a task"),
    MessageRule("aux_communication", "__app_metrics__", "sends metrics"),
    MessageRule("aux_communication", "__aux_command__", "sends a command to a job"),
    MessageRule("aux_communication", "__do_task__", "pushes a task"),
    MessageRule("aux_communication", "__msg_root_deleted__", "deletes a message's state"),
    MessageRule("aux_communication", "__stop_cellnet__", "closes all connections"),
    MessageRule("aux_communication", "fed.event", "fires events in other processes"),
    MessageRule(
        "download_service__",
        "download_service__download",
        "requests a chunk of a published file",
        (_SITE_JOB_TO_SERVER_JOB, _SERVER_JOB_TO_SITE_JOB, _NODE_TO_SERVER),
    ),
    MessageRule("download_service__", "download_service__source_failure", "reports that a download failed"),
    MessageRule("hci_channel", "command", "sends an admin command from the node", (_NODE_TO_SERVER,)),
    MessageRule(
        "hci_channel", "SESSION_EXPIRED", "ends the node's session", ((CellRole.SERVER, CellRole.NODE),)
    ),
    MessageRule(DISPATCHER_CHANNEL, "upload", "uploads a chunk of an input file", (_NODE_TO_SERVER,)),
    MessageRule(DISPATCHER_CHANNEL, "submit", "requests training or an evaluation", (_NODE_TO_SERVER,)),
    MessageRule(DISPATCHER_CHANNEL, "wait", "waits for its progress or outcome", (_NODE_TO_SERVER,)),
    MessageRule(
        DISPATCHER_CHANNEL, "download", "requests a chunk of the trained adapter", (_NODE_TO_SERVER,)
    ),
    MessageRule(DISPATCHER_CHANNEL, "cancel", "cancels the request", (_NODE_TO_SERVER,)),
    MessageRule(DISPATCHER_CHANNEL, "next_job", "waits for the node's next request", (_OWN_JOB_TO_SERVER,)),
    MessageRule(DISPATCHER_CHANNEL, "report_progress", "reports progress on it", (_OWN_JOB_TO_SERVER,)),
    MessageRule(DISPATCHER_CHANNEL, "finish", "reports its outcome", (_OWN_JOB_TO_SERVER,)),
    MessageRule(STREAM, STREAM_DATA, "carries a chunk of another message, whose own rule applies", _STREAMS),
    MessageRule(STREAM, STREAM_ACK, "acknowledges received chunks", _STREAMS),
    MessageRule(STREAM, STREAM_ERROR, "reports a stream error", _UNDELIVERED),
    MessageRule("cellnet.channel", "bye", "closes the sender's own connection", _NEIGHBOURS),
    MessageRule("cellnet.channel", "bulk", "bundles several messages"),
    MessageRule("_net_manager", "*", "inspects and closes other cells' connections"),
    MessageRule("credential_manager", "*", "exchanges keys between cells without the server"),
    MessageRule("client_sub_worker_command", "*", "controls a site job's subprocesses"),
    MessageRule("multi_process_executor", "*", "controls a site job's subprocesses"),
    MessageRule("simulator_runner", "*", "controls a simulation"),
    MessageRule("edge_request", "*", "relays requests from edge devices"),
)

_ROUTES = {(rule.channel, rule.topic): frozenset(rule.routes) for rule in MESSAGE_RULES}


def is_listed(channel: str, topic: str) -> bool:
    """Return whether the allowlist of NVFlare messages has a rule for this channel and topic.

    The topic `*` matches any rule for the channel.
    """
    if topic == "*":
        return any(rule.channel == channel for rule in MESSAGE_RULES)
    return (channel, topic) in _ROUTES or (channel, "*") in _ROUTES


def may_send(sender: CellRole, receiver: CellRole, channel: str, topic: str) -> bool:
    """Return whether the allowlist `MESSAGE_RULES` permits an NVFlare message; False if it is unlisted.

    Args:
        sender: The role of the sending process.
        receiver: The role of the receiving process.
        channel: NVFlare's channel name.
        topic: NVFlare's topic name.
    """
    return (sender, receiver) in _ROUTES.get((channel, topic), ())


def render_markdown() -> str:
    """Render the allowlist of NVFlare messages as a Markdown page for the documentation."""
    return _INTRODUCTION + "".join(map(_row, MESSAGE_RULES))


def _row(rule: MessageRule) -> str:
    routes = "; ".join(f"{sender} → {receiver}" for sender, receiver in rule.routes)
    return f"| `{rule.channel}` | `{rule.topic}` | {rule.description} | {routes or 'nobody'} |\n"


_INTRODUCTION = """\
# Messages inside a network

This page lists every message that an NVFlare process of a [federation](../explanation/architecture.md) can
handle, and who may send it to whom. Anything not listed is refused.
`*` stands for all topics of a channel. `make generate`
generates it from `tier_local/nvflare/patches/message_rules.py`, and `message_filter.py` enforces it.

A site and its job processes accept messages only from their own server and from each other. The sender is
identified by the certificate of its connection, whatever the message's headers claim. Sites cannot send
messages to each other.

| channel | topic | what it does | who may send it to whom |
|---|---|---|---|
"""


if __name__ == "__main__":
    sys.stdout.write(render_markdown())
