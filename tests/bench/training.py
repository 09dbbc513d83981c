"""Measures the cost of training.

Most rows need medical texts that are not in this repository. Set ``DATA`` to a folder with MedQuAD's nine
``.jsonl.gz`` files, one per institute, with the fields ``question`` and ``answer``.
"""

import os
from collections.abc import Iterator
from pathlib import Path

from tests.bench import _one_site, _refit
from tests.bench._rows import Row
from tests.bench._size import TINY

MODEL_CACHE = Path("var/models")


def run() -> Iterator[Row]:
    """Yield the rows of ``training``; without ``DATA``, only those that need no data."""
    yield from _refit.rows()
    if TINY:
        yield from _one_site.tiny_rows()
    elif data := os.environ.get("DATA"):
        yield from _one_site.rows(Path(data), MODEL_CACHE)
