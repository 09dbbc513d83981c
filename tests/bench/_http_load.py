"""A minimal keep-alive HTTP load generator, kept thin so that the server dominates the timing."""

import asyncio
import time
from dataclasses import dataclass


@dataclass(frozen=True)
class LoadResult:
    """Duration and latencies of one load run."""

    seconds: float
    latencies_s: tuple[float, ...]

    @property
    def per_s(self) -> float:
        """Responses per second."""
        return len(self.latencies_s) / self.seconds

    @property
    def median_s(self) -> float:
        """Median latency."""
        return sorted(self.latencies_s)[len(self.latencies_s) // 2]

    @property
    def p99_s(self) -> float:
        """99th percentile of the latency."""
        return sorted(self.latencies_s)[len(self.latencies_s) * 99 // 100]


def generate_load(port: int, path: str, headers: dict[str, str], clients: int, seconds: float) -> LoadResult:
    """Send GET requests back to back from each client; raise on any status other than 200."""
    lines = [f"GET {path} HTTP/1.1", f"Host: 127.0.0.1:{port}", *(f"{k}: {v}" for k, v in headers.items())]
    request = ("\r\n".join(lines) + "\r\n\r\n").encode()
    return asyncio.run(_run_clients(port, request, clients, seconds))


async def _run_clients(port: int, request: bytes, clients: int, seconds: float) -> LoadResult:
    connections = [await asyncio.open_connection("127.0.0.1", port) for _ in range(clients)]
    start_s = time.perf_counter()
    results = await asyncio.gather(
        *(_client(reader, writer, request, start_s + seconds) for reader, writer in connections)
    )
    elapsed_s = time.perf_counter() - start_s
    for _, writer in connections:
        writer.close()
    return LoadResult(elapsed_s, tuple(latency for latencies in results for latency in latencies))


async def _client(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, request: bytes, until_s: float
) -> list[float]:
    latencies_s = []
    while (sent_s := time.perf_counter()) < until_s:
        writer.write(request)
        head = await reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 200 "):
            raise RuntimeError(head.decode(errors="replace"))
        await reader.readexactly(_content_length(head))
        latencies_s.append(time.perf_counter() - sent_s)
    return latencies_s


def _content_length(head: bytes) -> int:
    for line in head.split(b"\r\n"):
        name, _, value = line.partition(b":")
        if name.lower() == b"content-length":
            return int(value)
    raise RuntimeError("the response has no Content-Length")
