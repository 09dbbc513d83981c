"""Allowlist of NVFlare's messages: who may send each channel and topic to whom.

This module patches nothing; `message_filter` applies the table to every incoming message. Unlisted messages
are refused, as are those listed without a route. The topic `*` covers a whole channel. Running this module
prints `docs/inner-messages.md`.

Tests: `tests/unit/tier_local/nvflare_patches/test_message_filter.py`, which also checks that every topic of
the installed NVFlare is listed.
"""

import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum


class Party(StrEnum):
    """The role of a cell (an NVFlare messaging endpoint) in its federation."""

    SERVER = "server"
    SERVER_JOB = "server's job"
    SITE = "site"
    SITE_JOB = "site's job"
    NODE = "node"


Route = tuple[Party, Party]
"""A sender and a receiver."""

_SITE_TO_SERVER: Route = (Party.SITE, Party.SERVER)
_NODE_TO_SERVER: Route = (Party.NODE, Party.SERVER)
_SERVER_TO_SITE: Route = (Party.SERVER, Party.SITE)
_SITE_TO_OWN_JOB: Route = (Party.SITE, Party.SITE_JOB)
_OWN_JOB_TO_SITE: Route = (Party.SITE_JOB, Party.SITE)
_SERVER_TO_OWN_JOB: Route = (Party.SERVER, Party.SERVER_JOB)
_OWN_JOB_TO_SERVER: Route = (Party.SERVER_JOB, Party.SERVER)
_SITE_JOB_TO_SERVER_JOB: Route = (Party.SITE_JOB, Party.SERVER_JOB)
_SERVER_JOB_TO_SITE_JOB: Route = (Party.SERVER_JOB, Party.SITE_JOB)
_STREAMS = (
    *(_SITE_JOB_TO_SERVER_JOB, _SERVER_JOB_TO_SITE_JOB, _NODE_TO_SERVER, (Party.SERVER, Party.NODE)),
    *(_SERVER_TO_OWN_JOB, _OWN_JOB_TO_SERVER),
)
_UNDELIVERED = (*_STREAMS, _SITE_TO_OWN_JOB, (Party.SITE, Party.SERVER_JOB), (Party.SERVER, Party.SITE_JOB))
"""A parent process also reports failed deliveries: for its job, and to it when the server is down."""
_NEIGHBOURS = (
    *(_SITE_TO_SERVER, _SERVER_TO_SITE, _NODE_TO_SERVER, (Party.SERVER, Party.NODE)),
    *(_SITE_TO_OWN_JOB, _OWN_JOB_TO_SITE, _SERVER_TO_OWN_JOB, _OWN_JOB_TO_SERVER),
    *((Party.SITE_JOB, Party.SERVER), (Party.SERVER, Party.SITE_JOB)),
)

ADMIN_CHANNEL = "admin"
"""Channel of the server's admin commands to a site. Their topic is in the payload, not the headers."""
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
        "task", "challenge", "asks the server to prove who it is", (_SITE_TO_SERVER, _NODE_TO_SERVER)
    ),
    MessageRule("task", "register", "signs in", (_SITE_TO_SERVER, _NODE_TO_SERVER)),
    MessageRule(
        "task", "heart_beat", "says that the site is there, and which jobs it runs", (_SITE_TO_SERVER,)
    ),
    MessageRule(
        "task", "report_job_failure", "says how the site's process of a job ended", (_SITE_TO_SERVER,)
    ),
    MessageRule("task", "quit", "signs out", (_SITE_TO_SERVER,)),
    MessageRule(
        ADMIN_CHANNEL, "scheduler.check_resource", "asks whether the site can take a job", (_SERVER_TO_SITE,)
    ),
    MessageRule(ADMIN_CHANNEL, "scheduler.cancel_resource", "takes that back", (_SERVER_TO_SITE,)),
    MessageRule(ADMIN_CHANNEL, "train.deploy", "brings a job", (_SERVER_TO_SITE,)),
    MessageRule(ADMIN_CHANNEL, "train.start_job", "starts a job", (_SERVER_TO_SITE,)),
    MessageRule(ADMIN_CHANNEL, "train.abort", "ends a job", (_SERVER_TO_SITE,)),
    MessageRule(ADMIN_CHANNEL, "train.check_status", "asks which jobs run", (_SERVER_TO_SITE,)),
    MessageRule(
        ADMIN_CHANNEL, "train.notify_job_status", "says how far the site's own job is", (_OWN_JOB_TO_SITE,)
    ),
    *_refused(
        ADMIN_CHANNEL,
        {
            "sys.shell": "runs a command",
            "sys.info": "tells of the machine",
            "sys.report_env": "tells of the environment",
            "sys.report_version": "tells the versions of what is installed",
            "sys.configure_site_log": "changes what is logged",
            "resource_manager.report_resources": "tells of the machine",
            "comp_caller.call": "calls a method of a component",
            "info.show_stats": "shows figures of a job",
            "info.show_errors": "shows errors of a job",
            "info.reset_errors": "forgets errors of a job",
            "control.do_command": "ends tasks",
            "train.abort_task": "ends a task",
            "scheduler.allocate_resource": "reserves parts of the machine",
            "train.configure_job_log": "changes what is logged",
            "train.delete_run": "deletes a job's folder",
            "train.get_scopes": "tells the names of privacy rules",
            "train.restart": "starts the site again",
            "train.set_job_id": "renames a job",
            "train.shutdown": "ends the site",
            "train.start": "starts a job in an old way",
        },
    ),
    MessageRule("client_command", "abort", "ends the site's own job", (_SITE_TO_OWN_JOB,)),
    *_refused(
        "client_command",
        {
            "abort_task": "ends a task",
            "check_status": "asks how far a job is",
            "configure_job_log": "changes what is logged",
            "reset_errors": "forgets errors of a job",
            "show_errors": "shows errors of a job",
            "show_stats": "shows figures of a job",
            "shutdown": "ends a job's process",
        },
    ),
    MessageRule("server_command", "get_task", "asks for work", (_SITE_JOB_TO_SERVER_JOB,)),
    MessageRule("server_command", "submit_update", "brings an answer", (_SITE_JOB_TO_SERVER_JOB,)),
    MessageRule("server_command", "abort", "ends a job", (_SERVER_TO_OWN_JOB,)),
    MessageRule(
        "server_command", "handle_dead_job", "says that a site's process is dead", (_SERVER_TO_OWN_JOB,)
    ),
    *_refused(
        "server_command",
        {
            "app_command": "calls a command of a job",
            "aux_communicate": "is a message in an old way",
            "aux_send": "is a message in an old way",
            "configure_job_log": "changes what is logged",
            "get_clients": "tells the sites' session tokens",
            "get_errors": "shows errors of a job",
            "get_run_info": "tells of a job",
            "heartbeat": "says that the job's parent lives",
            "reset_errors": "forgets errors of a job",
            "server_state": "changes whether the server works",
            "show_stats": "shows figures of a job",
            "shutdown": "ends a job's process",
            "update_run_status": "says that a job has ended",
        },
    ),
    MessageRule(
        "server_parent_listener", "get_clients", "asks for the sites of the job", (_OWN_JOB_TO_SERVER,)
    ),
    MessageRule("server_parent_listener", "heartbeat", "says that the job runs", (_OWN_JOB_TO_SERVER,)),
    MessageRule(
        "server_parent_listener", "update_run_status", "says that the job ended", (_OWN_JOB_TO_SERVER,)
    ),
    MessageRule(
        "aux_communication", "__sync_runner__", "asks whether the job has begun", (_SITE_JOB_TO_SERVER_JOB,)
    ),
    MessageRule(
        "aux_communication", "__job_heartbeat__", "says that the site's job lives", (_SITE_JOB_TO_SERVER_JOB,)
    ),
    MessageRule(
        "aux_communication",
        "__task_check__",
        "asks whether an answer is still wanted",
        (_SITE_JOB_TO_SERVER_JOB,),
    ),
    MessageRule("aux_communication", "__end_run__", "says that the job is over", (_SERVER_JOB_TO_SITE_JOB,)),
    MessageRule("aux_communication", "ObjectStreamer.Request", "brings a job's files", (_NODE_TO_SERVER,)),
    MessageRule("aux_communication", "ObjectStreamer.Abort", "takes them back", (_NODE_TO_SERVER,)),
    MessageRule(
        "aux_communication", "RM.RELIABLE_REQUEST", "carries another message, and is sent until it comes"
    ),
    MessageRule("aux_communication", "RM.RELIABLE_REPLY", "carries the answer to it"),
    MessageRule("aux_communication", "__abort_task__", "ends a task"),
    MessageRule("aux_communication", "__app_metrics__", "carries figures"),
    MessageRule("aux_communication", "__aux_command__", "is a command of a job"),
    MessageRule("aux_communication", "__do_task__", "gives work that was not asked for"),
    MessageRule("aux_communication", "__msg_root_deleted__", "forgets a message"),
    MessageRule("aux_communication", "__stop_cellnet__", "ends all connections"),
    MessageRule("aux_communication", "fed.event", "causes events in other processes"),
    MessageRule(
        "download_service__",
        "download_service__download",
        "asks for a piece of a file that the other offers",
        (_SITE_JOB_TO_SERVER_JOB, _SERVER_JOB_TO_SITE_JOB, _NODE_TO_SERVER),
    ),
    MessageRule("download_service__", "download_service__source_failure", "says that a file will not come"),
    MessageRule("hci_channel", "command", "is a command of the node's", (_NODE_TO_SERVER,)),
    MessageRule("hci_channel", "SESSION_EXPIRED", "ends the node's session", ((Party.SERVER, Party.NODE),)),
    MessageRule(
        STREAM, STREAM_DATA, "carries a piece of another message, which is judged as itself", _STREAMS
    ),
    MessageRule(STREAM, STREAM_ACK, "says how much of a message has come", _STREAMS),
    MessageRule(STREAM, STREAM_ERROR, "says that a message cannot be taken", _UNDELIVERED),
    MessageRule("cellnet.channel", "bye", "ends the sender's own connection", _NEIGHBOURS),
    MessageRule("cellnet.channel", "bulk", "is many messages in one"),
    MessageRule("_net_manager", "*", "looks into the connections of others, and ends them"),
    MessageRule("credential_manager", "*", "exchanges keys between cells without the server"),
    MessageRule("client_sub_worker_command", "*", "steers further processes of a site's job"),
    MessageRule("multi_process_executor", "*", "steers further processes of a site's job"),
    MessageRule("simulator_runner", "*", "steers a simulation"),
    MessageRule("edge_request", "*", "comes from devices behind a site"),
)

_ROUTES = {(rule.channel, rule.topic): frozenset(rule.routes) for rule in MESSAGE_RULES}


def is_listed(channel: str, topic: str) -> bool:
    """Return whether the table has a rule for this topic; for `*`, any rule for the channel."""
    if topic == "*":
        return any(rule.channel == channel for rule in MESSAGE_RULES)
    return (channel, topic) in _ROUTES or (channel, "*") in _ROUTES


def may_send(sender: Party, receiver: Party, channel: str, topic: str) -> bool:
    """Return whether the table permits a message.

    Args:
        sender: The role of the sending cell.
        receiver: The role of the receiving cell.
        channel: NVFlare's channel name.
        topic: NVFlare's topic name.
    """
    return (sender, receiver) in _ROUTES.get((channel, topic), ())


def render_markdown() -> str:
    """Render the table as the Markdown reference page."""
    return _INTRODUCTION + "".join(map(_row, MESSAGE_RULES))


def _row(rule: MessageRule) -> str:
    routes = "; ".join(f"{sender} → {receiver}" for sender, receiver in rule.routes)
    return f"| `{rule.channel}` | `{rule.topic}` | {rule.description} | {routes or 'nobody'} |\n"


_INTRODUCTION = """\
# Messages inside a network

Every message of NVFlare's that a process of a [federation](inner.md) could answer, what it does, and who may
send it to whom. What is not here is refused. `*` is every topic of a channel. Written by `make tables` from
`tier_local/nvflare_patches/message_rules.py`; `tier_local/nvflare_patches/message_filter.py` applies it.

A site's process and its processes of jobs take messages of their own server only, and of each other. A site
speaks for itself, by the certificate of its connection, whatever a message says of its sender. Nothing goes
from site to site.

| channel | topic | what it does | who may send it to whom |
|---|---|---|---|
"""


if __name__ == "__main__":
    sys.stdout.write(render_markdown())
