"""A task's probe records on its author's machine, where the model cache holds them by digest."""

import random
from bisect import bisect_right
from itertools import accumulate
from pathlib import Path

from collegium.common.system.files import atomic_write
from contracts.digests import file_digest, sha256_digest
from contracts.task.probes import MAX_PROBE_BYTES, Probes
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import make_output_folder
from tier_local.learning.tasks.check import CheckResult

MIN_PROBES = 100
"""With fewer, chance decides a score."""


def store_probes(checked: CheckResult, max_records: int, model_cache: Path) -> Probes:
    """Store a reproducible sample of public records, without patient or site, and return its description.

    Raises:
        InvalidInputError: The records are too few or too large.
    """
    if len(lines := sorted({line.strip() for line in checked.lines})) < MIN_PROBES:
        raise InvalidInputError(
            f"a task needs at least {MIN_PROBES} distinct probe records, not {len(lines)}"
        )
    lines = random.Random(0).sample(lines, min(max_records, len(lines)))
    lines = lines[: bisect_right(list(accumulate(len(line) + 1 for line in lines)), MAX_PROBE_BYTES)]
    if len(lines) < min(MIN_PROBES, max_records):
        raise InvalidInputError(
            f"{MIN_PROBES} probe records exceed {MAX_PROBE_BYTES:,} bytes; shorten them, or lower image_size"
        )
    data = b"".join(line + b"\n" for line in lines)
    probes = Probes(digest=sha256_digest(data), size_bytes=len(data), records=len(lines))
    make_output_folder((file := _get_file(probes, model_cache)).parent)
    atomic_write(file, data)
    return probes


def find_probes(probes: Probes, model_cache: Path) -> Path:
    """Return the file of a task's probe records. Raises `InvalidInputError` if the cache lacks it."""
    if not (file := _get_file(probes, model_cache)).is_file() or file_digest(file) != probes.digest:
        raise InvalidInputError(f"the task's probe records are missing: copy them to {file}, or draft again")
    return file


def _get_file(probes: Probes, model_cache: Path) -> Path:
    return model_cache / "probes" / f"{probes.digest}.jsonl"
