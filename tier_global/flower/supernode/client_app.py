"""The Flower ClientApp, which passes each request to the ``Node`` and returns its reply.

``message_process`` calls it in a worker process, which is replaced when the node's settings change.
"""

import logging
import os
from collections.abc import Callable
from functools import cache
from pathlib import Path

from flwr.app import Context, Error, Message
from flwr.clientapp import ClientApp

from collegium.common.system.settings_file import CONFIG_VARIABLE
from tier_global.errors import MalformedMessageError
from tier_global.flower.wire import decode_request, encode
from tier_global.node.config import NodeConfig
from tier_global.node.database import NodeDatabase
from tier_global.node.factory import open_node_database, prepare_node
from tier_global.node.node import Node

NODE_FAILED = 0
"""Flower's code for an unknown error."""

app = ClientApp()
log = logging.getLogger("collegium.node")


@app.query()
@app.train()
@app.evaluate()
def handle_message(message: Message, _context: Context) -> Message:
    """Carry out the round coordinator's request in a Flower message, and return the node's reply.

    Errors are returned as error replies, not raised.
    """
    try:
        return _handle(message)
    except MalformedMessageError as error:
        log.warning("a message was refused: %s", error)
        return Message(Error(NODE_FAILED, str(error)[:300]), reply_to=message)
    except Exception:
        # Flower would send the exception's text to the hub, and it may contain paths, hosts or data.
        return build_failure_reply(message)


def build_failure_reply(message: Message) -> Message:
    """Log the exception being handled, and return an error reply that reveals nothing about it."""
    log.exception("the node failed")
    return Message(Error(NODE_FAILED, "the node failed; see its log for details"), reply_to=message)


def _handle(message: Message) -> Message:
    request = decode_request(message.content)
    config, build_node = _prepare(Path(os.environ[CONFIG_VARIABLE]))
    with open_node_database(config) as database:
        return Message(encode(build_node(database).handle(request)), reply_to=message)


@cache
def _prepare(settings_file: Path) -> tuple[NodeConfig, Callable[[NodeDatabase], Node]]:
    config = NodeConfig.load(settings_file)
    return config, prepare_node(config)
