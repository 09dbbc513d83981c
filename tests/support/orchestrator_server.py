"""Serves a rig's app with uvicorn."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

import uvicorn
from fastapi import FastAPI

from collegium.common.web.connections import Connections

DEADLINE_S = 60.0


class HasApp(Protocol):
    """A test rig with the hub's API."""

    @property
    def app(self) -> FastAPI: ...


@contextmanager
def serving(rig: HasApp, connections: Connections | None = None, port: int = 0) -> Iterator[str]:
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
