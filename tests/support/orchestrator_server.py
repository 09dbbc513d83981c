"""Serves a rig's app with uvicorn."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

import uvicorn

from orchestrator.web.connections import Connections
from tests.support.orchestrator_double_rig import Rig

DEADLINE_S = 60.0


@contextmanager
def serving(rig: Rig, connections: Connections | None = None, port: int = 0) -> Iterator[str]:
    """Serve the app and yield its URL. All requests have ended when the context exits."""
    config = uvicorn.Config(
        rig.app,
        port=port,
        log_level="warning",
        timeout_graceful_shutdown=1,
        ws="none",
        http=(connections or Connections()).protocol,  # type: ignore[arg-type]
    )
    running = uvicorn.Server(config)
    thread = threading.Thread(target=running.run)
    thread.start()
    deadline_s = time.monotonic() + DEADLINE_S
    while not running.started:
        assert time.monotonic() < deadline_s
        time.sleep(0.01)
    port = running.servers[0].sockets[0].getsockname()[1]
    try:
        yield f"http://127.0.0.1:{port}"
    finally:
        running.should_exit = True
        thread.join(DEADLINE_S)
