"""The three tasks of `learning.quick`: drafts for SmolLM2-135M that adapt only its top two blocks."""

import gzip
import json
import random
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from pathlib import Path

from contracts.task.defaults import DraftSettings, merge_settings
from deploy.demo import icd10, toy_data
from tests.bench._datasets import read_rows
from tests.bench._medquad import find_medquad
from tests.bench._size import TINY
from tests.bench._tasks import PROFILE, TEST_FILE, Task, draft_task, make_scratch_folder
from tests.support.kind_data import Rows
from tier_local.learning.data.records import HELDOUT_FILE, TRAINING_FILE

_BLOCKS = 1 if TINY else 2
_TRAINING, _HELDOUT = (20, 12) if TINY else (200, 30)
"""Records per hospital, for sentiment and MedQuAD."""
_SENTIMENT_SHARES = (0.7, 0.22, 0.08)
_MAX_ANSWER_CHARS = 90


def build_quick_task(name: str, seed: int, changes: DraftSettings) -> Task:
    """Draft one of `QUICK_TASKS`, with these changes. The seed also divides the records."""
    folder = make_scratch_folder()
    own = QUICK_TASKS[name](folder / "data")
    _shuffle_records(folder / "data", random.Random(seed))
    return draft_task(folder, _BLOCKS, seed, merge_settings({**own, "rounds": 1} if TINY else own, changes))


def _shuffle_records(folder: Path, order: random.Random) -> None:
    """Exchange records of the same label or institute among the files, which keeps every file's mix."""
    files, pools = {file: _read(file) for file in sorted(folder.rglob("*.jsonl"))}, defaultdict(list)
    for row in chain(*files.values()):
        pools[row.get("label", row.get("institute"))].append(row)
    streams = {key: iter(order.sample(pool, len(pool))) for key, pool in pools.items()}
    for file, rows in files.items():
        drawn = [next(streams[row.get("label", row.get("institute"))]) for row in rows]
        _write(file, [{key: row[key] for key in row if key != "institute"} for row in drawn])


def _write_icd10(folder: Path) -> DraftSettings:
    """The demo's records: four specialised networks of two hospitals."""
    (toy_data if TINY else icd10).build(0, folder, PROFILE.networks, PROFILE.hospitals_per_network)
    # They repeat the pooled test set, so shuffling would move test records into the training files.
    for share in folder.glob(f"*/*/{TEST_FILE}"):
        share.unlink()
    # The drafted prompt lists all labels, which makes a record five times as long.
    return {"rounds": 3, "data": {"template": "plain", "prompt": "Diagnosis: {text}\nSee also:"}}


def _write_sentiment(folder: Path) -> DraftSettings:
    """Financial headlines in three networks of two hospitals, each network with another main label."""
    labels, size, order = ("negative", "neutral", "positive"), _TRAINING + _HELDOUT, random.Random(0)
    rows = read_rows("financial_sentiment", [{"text": f"{at}", "label": labels[at % 3]} for at in range(300)])
    distinct = {row["text"]: row["label"] for row in order.sample(rows, len(rows))}
    streams = [
        iter([{"text": text, "label": label} for text in distinct if distinct[text] == label])
        for label in labels
    ]
    hospitals = [
        [
            next(streams[(hospital // 2 + rank) % 3])
            for rank, share in enumerate(_SENTIMENT_SHARES)
            for _ in range(round(share * size))
        ]
        for hospital in range(6)
    ]
    test = [next(stream) for stream in streams for _ in range(_TRAINING)]
    _write_networks(folder, [order.sample(each, len(each)) for each in hospitals], test)
    return {"data": {"template": "plain", "prompt": "{text} sentiment:"}}


def _write_medquad(folder: Path) -> DraftSettings:
    """The first sentences of MedQuAD's answers, at the six institutes that have the most short ones."""
    with find_medquad() as source:
        if source is None:
            raise ValueError("set DATA to the folder that holds `medquad`")
        institutes = sorted(map(read_short_answers, sorted(source.glob("*.jsonl.gz"))), key=len)[-6:]
    pools = [random.Random(0).sample(each, len(each)) for each in institutes]
    # Half the records, because the head scores the whole vocabulary for every token of an answer.
    hospitals = [each[_HELDOUT:][: _TRAINING // 2 + _HELDOUT] for each in pools]
    _write_networks(folder, hospitals, [row for each in pools for row in each[:_HELDOUT]])
    return {"rounds": 2}


def read_short_answers(file: Path, max_characters: int = _MAX_ANSWER_CHARS) -> Rows:
    """Return one chat for each distinct question and distinct first sentence of an answer."""
    with gzip.open(file) as lines:
        rows = list(map(json.loads, lines))
    questions = {re.split(r"(?<=[.?!])\s", row["answer"].strip())[0]: row["question"] for row in rows}
    answers = {question: answer for answer, question in questions.items() if len(answer) <= max_characters}
    return [
        {
            "messages": [{"role": "user", "content": question}, {"role": "assistant", "content": answer}],
            "institute": file.name,
        }
        for question, answer in answers.items()
    ]


def _write_networks(folder: Path, hospitals: Sequence[Rows], test: Rows) -> None:
    _write(folder / TEST_FILE, test)
    for number, rows in enumerate(hospitals):
        home = folder / f"network-{number // 2 + 1}" / f"hospital-{number % 2 + 1}"
        _write(home / HELDOUT_FILE, rows[:_HELDOUT])
        _write(home / TRAINING_FILE, rows[_HELDOUT:])


def _read(file: Path) -> Rows:
    return list(map(json.loads, file.read_text().splitlines()))


def _write(file: Path, rows: Rows) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("".join(json.dumps(row) + "\n" for row in rows))


QUICK_TASKS: Mapping[str, Callable[[Path], DraftSettings]] = {
    "icd10": _write_icd10,
    "sentiment": _write_sentiment,
    "medquad": _write_medquad,
}
"""Each writes its records, and returns the keys in which it differs from the draft."""
