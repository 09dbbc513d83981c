"""The Flower ClientApp: hands each message to the node, and the node's answer back.

The node's own ``message_process`` calls it, in a process of its own for every message.
"""

import logging
import os
from pathlib import Path

from flwr.app import Context, Error, Message
from flwr.clientapp import ClientApp

from collegium.system.settings_file import CONFIG_VARIABLE
from tier_global.errors import MalformedMessageError
from tier_global.flower.wire import decode_request, encode
from tier_global.node.config import NodeConfig
from tier_global.node.factory import open_node

NODE_FAILED = 0
"""Flower's error code for what has no code of its own."""

app = ClientApp()
log = logging.getLogger("collegium.node")


@app.query()
@app.train()
@app.evaluate()
def handle_message(message: Message, _context: Context) -> Message:
    """Answer one request of the coordinator."""
    try:
        return _handle(message)
    except MalformedMessageError as error:
        log.warning("a message was refused: %s", error)
        return Message(Error(NODE_FAILED, str(error)[:300]), reply_to=message)
    except Exception:
        # Flower would send the text of any exception to the hub: paths, hosts, perhaps data. It stays here.
        return build_failure_reply(message)


def build_failure_reply(message: Message) -> Message:
    """The reply when the node itself failed; the exception at hand goes to the node's own log only."""
    log.exception("the node failed")
    return Message(Error(NODE_FAILED, "the node failed; its own log says why"), reply_to=message)


def _handle(message: Message) -> Message:
    request = decode_request(message.content)
    with open_node(NodeConfig.load(Path(os.environ[CONFIG_VARIABLE]))) as node:
        return Message(encode(node.handle(request)), reply_to=message)
