"""Every message of NVFlare's that a cell of a federation answers, judged: who may send it to whom.

What is not here is refused, and so is what is here for nobody. ``gate`` applies this table to all that
comes in, ``docs/inner-messages.md`` is made from it, and a test holds it against the cells of the installed
NVFlare.

A cell is one of NVFlare's ends of a connection: the server's process and its process of a job, a site's
process and its process of a job, the network's node. A channel whose topic is ``*`` is judged as a whole.
"""

import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum


class Party(StrEnum):
    """What a cell is in its federation."""

    SERVER = "server"
    SERVER_JOB = "server's job"
    SITE = "site"
    SITE_JOB = "site's job"
    NODE = "node"


Route = tuple[Party, Party]
"""From whom to whom."""

_SITE_ASKS: Route = (Party.SITE, Party.SERVER)
_NODE_ASKS: Route = (Party.NODE, Party.SERVER)
_ORDER: Route = (Party.SERVER, Party.SITE)
_TO_OWN_JOB: Route = (Party.SITE, Party.SITE_JOB)
_OF_OWN_JOB: Route = (Party.SITE_JOB, Party.SITE)
_TO_SERVERS_JOB: Route = (Party.SERVER, Party.SERVER_JOB)
_OF_SERVERS_JOB: Route = (Party.SERVER_JOB, Party.SERVER)
_JOB_ASKS: Route = (Party.SITE_JOB, Party.SERVER_JOB)
_JOB_IS_ASKED: Route = (Party.SERVER_JOB, Party.SITE_JOB)
_STREAMS = (
    *(_JOB_ASKS, _JOB_IS_ASKED, _NODE_ASKS, (Party.SERVER, Party.NODE)),
    *(_TO_SERVERS_JOB, _OF_SERVERS_JOB),
)
_UNDELIVERED = (*_STREAMS, _TO_OWN_JOB, (Party.SITE, Party.SERVER_JOB), (Party.SERVER, Party.SITE_JOB))
"""A parent says it too: for its process of the job, and to it when the server is away."""
_NEIGHBOURS = (
    *(_SITE_ASKS, _ORDER, _NODE_ASKS, (Party.SERVER, Party.NODE)),
    *(_TO_OWN_JOB, _OF_OWN_JOB, _TO_SERVERS_JOB, _OF_SERVERS_JOB),
    *((Party.SITE_JOB, Party.SERVER), (Party.SERVER, Party.SITE_JOB)),
)

ORDERS = "admin"
"""The channel of the server's orders to a site. Their topic stands in the message, not in its headers."""
STREAM = "sm__STREAM"
STREAM_DATA = "sm__DATA"
"""Carries messages of other channels in pieces; it is the carried message that is judged."""
STREAM_RECEIPT = "sm__ACK"
STREAM_ERROR = "sm__ERROR"
ANSWERS = "return_only"
"""The channel of answers in pieces; their topic is channel and topic of what was asked."""


@dataclass(frozen=True)
class Message:
    """A kind of message, who may send it to whom, and what it does."""

    channel: str
    topic: str
    does: str
    routes: tuple[Route, ...] = ()


def _refused(channel: str, topics: Mapping[str, str]) -> Iterator[Message]:
    """Topics of a channel that nobody may use, with what they do."""
    return (Message(channel, topic, does) for topic, does in topics.items())


MESSAGES: tuple[Message, ...] = (
    Message("task", "challenge", "asks the server to prove who it is", (_SITE_ASKS, _NODE_ASKS)),
    Message("task", "register", "signs in", (_SITE_ASKS, _NODE_ASKS)),
    Message("task", "heart_beat", "says that the site is there, and which jobs it runs", (_SITE_ASKS,)),
    Message("task", "report_job_failure", "says how the site's process of a job ended", (_SITE_ASKS,)),
    Message("task", "quit", "signs out", (_SITE_ASKS,)),
    Message(ORDERS, "scheduler.check_resource", "asks whether the site can take a job", (_ORDER,)),
    Message(ORDERS, "scheduler.cancel_resource", "takes that back", (_ORDER,)),
    Message(ORDERS, "train.deploy", "brings a job", (_ORDER,)),
    Message(ORDERS, "train.start_job", "starts a job", (_ORDER,)),
    Message(ORDERS, "train.abort", "ends a job", (_ORDER,)),
    Message(ORDERS, "train.check_status", "asks which jobs run", (_ORDER,)),
    Message(ORDERS, "train.notify_job_status", "says how far the site's own job is", (_OF_OWN_JOB,)),
    *_refused(
        ORDERS,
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
    Message("client_command", "abort", "ends the site's own job", (_TO_OWN_JOB,)),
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
    Message("server_command", "get_task", "asks for work", (_JOB_ASKS,)),
    Message("server_command", "submit_update", "brings an answer", (_JOB_ASKS,)),
    Message("server_command", "abort", "ends a job", (_TO_SERVERS_JOB,)),
    Message("server_command", "handle_dead_job", "says that a site's process is dead", (_TO_SERVERS_JOB,)),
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
    Message("server_parent_listener", "get_clients", "asks for the sites of the job", (_OF_SERVERS_JOB,)),
    Message("server_parent_listener", "heartbeat", "says that the job runs", (_OF_SERVERS_JOB,)),
    Message("server_parent_listener", "update_run_status", "says that the job ended", (_OF_SERVERS_JOB,)),
    Message("aux_communication", "__sync_runner__", "asks whether the job has begun", (_JOB_ASKS,)),
    Message("aux_communication", "__job_heartbeat__", "says that the site's job lives", (_JOB_ASKS,)),
    Message("aux_communication", "__task_check__", "asks whether an answer is still wanted", (_JOB_ASKS,)),
    Message("aux_communication", "__end_run__", "says that the job is over", (_JOB_IS_ASKED,)),
    Message("aux_communication", "ObjectStreamer.Request", "brings a job's files", (_NODE_ASKS,)),
    Message("aux_communication", "ObjectStreamer.Abort", "takes them back", (_NODE_ASKS,)),
    Message(
        "aux_communication", "RM.RELIABLE_REQUEST", "carries another message, and is sent until it comes"
    ),
    Message("aux_communication", "RM.RELIABLE_REPLY", "carries the answer to it"),
    Message("aux_communication", "__abort_task__", "ends a task"),
    Message("aux_communication", "__app_metrics__", "carries figures"),
    Message("aux_communication", "__aux_command__", "is a command of a job"),
    Message("aux_communication", "__do_task__", "gives work that was not asked for"),
    Message("aux_communication", "__msg_root_deleted__", "forgets a message"),
    Message("aux_communication", "__stop_cellnet__", "ends all connections"),
    Message("aux_communication", "fed.event", "causes events in other processes"),
    Message(
        "download_service__",
        "download_service__download",
        "asks for a piece of a file that the other offers",
        (_JOB_ASKS, _JOB_IS_ASKED, _NODE_ASKS),
    ),
    Message("download_service__", "download_service__source_failure", "says that a file will not come"),
    Message("hci_channel", "command", "is a command of the node's", (_NODE_ASKS,)),
    Message("hci_channel", "SESSION_EXPIRED", "ends the node's session", ((Party.SERVER, Party.NODE),)),
    Message(STREAM, STREAM_DATA, "carries a piece of another message, which is judged as itself", _STREAMS),
    Message(STREAM, STREAM_RECEIPT, "says how much of a message has come", _STREAMS),
    Message(STREAM, STREAM_ERROR, "says that a message cannot be taken", _UNDELIVERED),
    Message("cellnet.channel", "bye", "ends the sender's own connection", _NEIGHBOURS),
    Message("cellnet.channel", "bulk", "is many messages in one"),
    Message("_net_manager", "*", "looks into the connections of others, and ends them"),
    Message("credential_manager", "*", "exchanges keys between cells without the server"),
    Message("client_sub_worker_command", "*", "steers further processes of a site's job"),
    Message("multi_process_executor", "*", "steers further processes of a site's job"),
    Message("simulator_runner", "*", "steers a simulation"),
    Message("edge_request", "*", "comes from devices behind a site"),
)

_ROUTES = {(message.channel, message.topic): frozenset(message.routes) for message in MESSAGES}


def is_judged(channel: str, topic: str) -> bool:
    """Whether the table says who may use this; ``*`` stands for whatever the channel is asked."""
    if topic == "*":
        return any(message.channel == channel for message in MESSAGES)
    return (channel, topic) in _ROUTES or (channel, "*") in _ROUTES


def may_send(sender: Party, receiver: Party, channel: str, topic: str) -> bool:
    """Whether the table has this message from one to the other."""
    return (sender, receiver) in _ROUTES.get((channel, topic), ())


def document() -> str:
    """``docs/inner-messages.md``."""
    return _INTRODUCTION + "".join(map(_row, MESSAGES))


def _row(message: Message) -> str:
    routes = "; ".join(f"{sender} → {receiver}" for sender, receiver in message.routes)
    return f"| `{message.channel}` | `{message.topic}` | {message.does} | {routes or 'nobody'} |\n"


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
    sys.stdout.write(document())
