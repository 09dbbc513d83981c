"""The location of MedQuAD, which is not in this repository, and a synthetic substitute for the tiny form."""

import gzip
import json
import os
import random
import string
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.bench._size import TINY


@contextmanager
def find_medquad() -> Iterator[Path | None]:
    """Yield the folder of nine `.jsonl.gz` files with the fields `question` and `answer`; None if unknown."""
    if not TINY:
        data = os.environ.get("DATA")
        # Other benchmarks need `DATA` to be the folder above.
        yield next(Path(data).glob("medquad"), Path(data)) if data else None
        return
    generator = random.Random(1)
    with tempfile.TemporaryDirectory() as folder:
        for number in range(9):
            with gzip.open(Path(folder, f"{number}.jsonl.gz"), "wt") as file:
                for _ in range(150):
                    question, answer = (
                        "".join(generator.choices(string.ascii_lowercase, k=12)) for _ in range(2)
                    )
                    file.write(json.dumps({"question": question, "answer": answer}) + "\n")
        yield Path(folder)
