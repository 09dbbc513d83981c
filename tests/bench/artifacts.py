"""Measures the hub's memory and throughput while a 4 GB artifact is uploaded and downloaded.

The baseline is ``cp`` followed by ``sha256sum`` on the same disk. Memory is the server's peak resident memory
above idle. The slower of the two directions counts.
"""

import hashlib
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import httpx

from tests.bench._hub import ServedHub, peak_resident_bytes, resident_bytes, served_hub
from tests.bench._rows import Row
from tests.bench._size import TINY

SIZE_BYTES = 4 * 10**6 if TINY else 4 * 10**9
CHUNK_BYTES = 1 << 20
MEGABYTE = 1_000_000
TIMEOUT_S = 600.0
MAX_GROWTH_MB = 64.0
MIN_RATIO = 0.5


def run() -> list[Row]:
    """Return the rows of ``artifacts``."""
    return measure(SIZE_BYTES)


def measure(size_bytes: int) -> list[Row]:
    """Return the rows for a file of the given size."""
    # Avoid /tmp, which may be a tmpfs that is too small.
    with tempfile.TemporaryDirectory(prefix="collegium-bench-", dir="/var/tmp") as name:
        folder = Path(name)
        digest = _write_random_file(folder / "file", size_bytes)
        baseline_s = _copy_and_hash(folder)
        with served_hub(folder, COLLEGIUM_ARTIFACT_LIMIT_BYTES=str(2 * size_bytes)) as hub:
            before_bytes = resident_bytes(hub.pid)
            up_s = _upload(hub, folder / "file", digest)
            down_s = _download(hub, digest)
            growth_mb = (peak_resident_bytes(hub.pid) - before_bytes) / MEGABYTE
    mb = size_bytes / MEGABYTE
    how = (
        f"{mb:.0f} MB up in {up_s:.1f} s, down in {down_s:.1f} s; "
        f"cp and sha256sum in {baseline_s:.1f} s; {mb / max(up_s, down_s):.0f} MB/s in the slower direction"
    )
    ratio = baseline_s / max(up_s, down_s)
    return [
        Row.at_most("artifacts.growth_mb", growth_mb, "MB", MAX_GROWTH_MB, "peak resident above idle"),
        Row.at_least("artifacts.vs_cp_and_hash", ratio, "ratio", MIN_RATIO, how),
    ]


def _write_random_file(path: Path, size_bytes: int) -> str:
    """Write a file of pseudo-random chunks and return its digest."""
    sha256, left = hashlib.sha256(), size_bytes
    chunk = hashlib.shake_256(b"piece").digest(CHUNK_BYTES)
    with path.open("wb") as file:
        number = 0
        while left > 0:
            number += 1
            data = (number.to_bytes(8, "big") + chunk[8:])[:left]
            sha256.update(data)
            file.write(data)
            left -= len(data)
    return "0x" + sha256.hexdigest()


def _copy_and_hash(folder: Path) -> float:
    start_s = time.perf_counter()
    subprocess.run(["cp", folder / "file", folder / "copy"], check=True)
    subprocess.run(["sha256sum", folder / "copy"], check=True, capture_output=True)
    elapsed_s = time.perf_counter() - start_s
    (folder / "copy").unlink()
    return elapsed_s


def _upload(hub: ServedHub, path: Path, digest: str) -> float:
    def chunks() -> Iterator[bytes]:
        with path.open("rb") as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    headers = hub.headers | {"Content-Length": str(path.stat().st_size)}
    start_s = time.perf_counter()
    url = f"{hub.url}/v1/artifacts/{digest}"
    response = httpx.put(url, content=chunks(), headers=headers, timeout=TIMEOUT_S)
    elapsed_s = time.perf_counter() - start_s
    if response.status_code != 201:
        raise RuntimeError(response.text)
    return elapsed_s


def _download(hub: ServedHub, digest: str) -> float:
    """Download the artifact and verify its digest, as every client must; return the duration."""
    sha256 = hashlib.sha256()
    url = f"{hub.url}/v1/artifacts/{digest}"
    start_s = time.perf_counter()
    with httpx.stream("GET", url, headers=hub.headers, timeout=TIMEOUT_S) as response:
        for chunk in response.iter_raw(CHUNK_BYTES):
            sha256.update(chunk)
    elapsed_s = time.perf_counter() - start_s
    if "0x" + sha256.hexdigest() != digest:
        raise RuntimeError("the downloaded file differs from the uploaded one")
    return elapsed_s
