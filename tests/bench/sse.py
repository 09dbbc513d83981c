"""Checks that 1,000 event stream listeners each receive every event, in order.

The hub's API runs on SQLite while another connection repeatedly writes the events of an eight-node
round. Each listener drops its connection at random points, sometimes mid-event, and resumes with
Last-Event-ID. The result counts missing, duplicated and reordered events.
"""

import asyncio
import random
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from orchestrator.database import SqlDatabase, connect_database
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from tests.bench._hub import ServedHub, served_hub
from tests.bench._rows import Row
from tests.bench._size import TINY

LISTENERS = 10 if TINY else 1_000
RECONNECTIONS = 3
EVENTS = 15 if TINY else 300
EVENTS_PER_S = 15
MAX_CONCURRENT_CONNECTS = 50
TIMEOUT_S = 400.0
# Event types of a round of eight nodes.
ROUND = (
    *("round.requested", "round.drawn"),
    *("round.proposed",) * 4,
    "round.phase",
    *("round.committed",) * 8,
    "round.phase",
    *("round.revealed",) * 8,
    "round.phase",
    *("round.attested",) * 8,
    "round.closed",
)


@dataclass
class Listener:
    """A client that follows the stream from its beginning."""

    disconnect_after: list[int]
    """Event counts after which the connection is dropped."""
    received: list[int] = field(default_factory=list)
    connections: int = 0
    ended_s: float = 0.0


def run() -> list[Row]:
    """Return the rows of ``sse``."""
    with tempfile.TemporaryDirectory(prefix="collegium-bench-") as folder, served_hub(Path(folder)) as hub:
        database = connect_database(hub.database_url)
        try:
            listeners, written_s, behind_s = asyncio.run(_follow(hub, database))
        finally:
            database.close()
    wanted = list(range(1, EVENTS + 1))
    wrong = sum(_count_errors(listener.received, wanted) for listener in listeners)
    connections = sum(listener.connections for listener in listeners)
    how = (
        f"{LISTENERS} listeners, {EVENTS} events each in {written_s:.0f} s, {connections} connections; "
        f"the last event reached the last listener {behind_s:.1f} s after it was written"
    )
    return [Row.at_most("sse.missing_events", wrong, "events", 0, how)]


async def _follow(hub: ServedHub, database: SqlDatabase) -> tuple[list[Listener], float, float]:
    rng = random.Random(1)
    listeners = [Listener(sorted(rng.sample(range(1, EVENTS), RECONNECTIONS))) for _ in range(LISTENERS)]
    semaphore = asyncio.Semaphore(MAX_CONCURRENT_CONNECTS)
    async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as tasks:
        for listener in listeners:
            tasks.create_task(_listen(hub, listener, semaphore))
        while not all(listener.connections for listener in listeners):
            await asyncio.sleep(0.05)
        start_s = time.monotonic()
        for number in range(EVENTS):
            await asyncio.to_thread(_write, database, ROUND[number % len(ROUND)], number)
            await asyncio.sleep(max(0.0, start_s + (number + 1) / EVENTS_PER_S - time.monotonic()))
        written_s = time.monotonic() - start_s
    return listeners, written_s, max(listener.ended_s for listener in listeners) - start_s - written_s


def _write(database: SqlDatabase, kind: str, number: int) -> None:
    node = f"0x{number % 8:040x}"
    with database.write() as unit:
        unit[StreamRepository].append(Announcement(kind, 1, 1, node, {"number": number}), int(time.time()))


async def _listen(hub: ServedHub, listener: Listener, semaphore: asyncio.Semaphore) -> None:
    for until in (*listener.disconnect_after, EVENTS):
        async with semaphore:
            reader, writer = await asyncio.open_connection("127.0.0.1", hub.port)
            last = listener.received[-1] if listener.received else 0
            writer.write(
                f"GET /v1/events HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {hub.token}\r\n"
                f"Last-Event-ID: {last}\r\n\r\n".encode()
            )
            head = await reader.readuntil(b"\r\n\r\n")
            if not head.startswith(b"HTTP/1.1 200 "):
                raise RuntimeError(head.decode(errors="replace"))
        listener.connections += 1
        number = 0
        while len(listener.received) < until:
            line = await reader.readline()
            if not line:
                raise RuntimeError("the server closed the stream")
            if line.startswith(b"id: "):
                number = int(line[4:])
            elif line.startswith(b"event: "):
                # Count on ``event:`` lines, because the stream starts with an ID that has no event.
                listener.received.append(number)
        # Abort, so that the rest of the event and anything after it is lost.
        writer.transport.abort()
    listener.ended_s = time.monotonic()


def _count_errors(received: list[int], wanted: list[int]) -> int:
    if received == wanted:
        return 0
    return max(1, len(set(wanted) - set(received)), len(received) - len(set(received)))
