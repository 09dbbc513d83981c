"""Installs the SuperLink patches and starts Flower's SuperLink.

Replaces:

* ``object_store_factory.InMemoryObjectStore`` with ``HardenedObjectStore``.
* ``linkstate_factory.InMemoryLinkState`` with ``SuperLinkState``.
* ``extensions.get_middleware`` with a function that returns our middleware.
* ``node_auth.SYSTEM_TIME_TOLERANCE`` and ``TIMESTAMP_TOLERANCE``.

Why: Flower has no setting for any of these. Its timestamp check lets a node's clock be only five seconds
ahead; the patch allows ``MAX_CLOCK_SKEW_S`` in both directions. The other modules of this package give the
reasons for their classes.

Tests: ``tests/unit/tier_global/flower/patches/test_superlink.py``, ``tests/compatibility/test_clocks.py``.
"""

import logging

from flwr.server.superlink.linkstate import linkstate_factory
from flwr.supercore.object_store import object_store_factory
from flwr.supercore.utils import get_flwr_home
from flwr.superlink import extensions
from flwr.superlink.cli import flower_superlink
from flwr.superlink.routers.fleet import node_auth
from starlette.middleware import Middleware

from collegium.common.system.clock_skew import MAX_CLOCK_SKEW_S
from collegium.common.system.patching import patch
from tier_global.flower.patches.link_state import HardenedLinkState
from tier_global.flower.patches.log_filter import LogRateLimitFilter
from tier_global.flower.patches.long_polling import LongPolls, patch_uvicorn
from tier_global.flower.patches.middleware import (
    LongPollMiddleware,
    NodeAddressMiddleware,
    NodeListEndpoint,
    RegisteredNodesMiddleware,
    RepliesOnlyMiddleware,
)
from tier_global.flower.patches.node_registry import PersistentNodeState
from tier_global.flower.patches.object_store import HardenedObjectStore


class SuperLinkState(HardenedLinkState, PersistentNodeState):
    """The SuperLink's state: messages in memory, node registrations on disk."""


def run_patched_superlink(*, authenticates_nodes: bool) -> None:
    """Monkey-patch Flower against malicious nodes, then run its server (SuperLink) until it stops.

    The options come from ``sys.argv``. The patches limit nodes to size-capped replies in their own name,
    reject unregistered keys early, keep registrations on disk, tolerate more clock skew, rate-limit the log,
    silence the access log, and add long polling and an endpoint that lists the nodes.

    Args:
        authenticates_nodes: Whether the options include ``--enable-supernode-auth``.
    """
    patch(object_store_factory, "InMemoryObjectStore", "750d2c8c7706").replace(HardenedObjectStore)
    patch(linkstate_factory, "InMemoryLinkState", "a3ce38320023").replace(SuperLinkState)
    patch(node_auth, "SYSTEM_TIME_TOLERANCE", "15f8f4b8bd19").replace(MAX_CLOCK_SKEW_S)
    patch(node_auth, "TIMESTAMP_TOLERANCE", "6f210745f903").replace(0)
    SuperLinkState.folder = get_flwr_home() / "nodes"
    logging.getLogger("flwr").addFilter(LogRateLimitFilter())
    # The access log would let unauthenticated clients fill the disk. It is filtered rather than disabled
    # because uvicorn's configuration enables the logger again.
    logging.getLogger("uvicorn.access").addFilter(lambda _: False)
    polls = LongPolls()
    patch_uvicorn(polls)
    patch(extensions, "get_middleware", "0d6e301d771f").replace(
        lambda: (
            Middleware(NodeListEndpoint, authenticates_nodes=authenticates_nodes),
            Middleware(RegisteredNodesMiddleware),
            Middleware(NodeAddressMiddleware),
            Middleware(LongPollMiddleware, polls=polls),
            Middleware(RepliesOnlyMiddleware),
        )
    )
    flower_superlink()
