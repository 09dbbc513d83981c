"""The data of the FlowerTune LLM Leaderboard's medical challenge (arXiv:2506.02961)."""

from pathlib import Path

from examples.common.conversations import build_conversation, read_medquad
from examples.common.datasets import Row, find_file, read_rows

PARTITIONS = 20
_EXAM_FILES = {
    "PubMedQA": "^pubmedqa.*test",
    "MedMCQA": "^medmcqa.*validation",
    "MedQA": "^medqa.*test",
    "CareQA": "^careqa",
}


def read_training_set(folder: Path) -> list[Row]:
    """Read the leaderboard's Medical Meadow flashcards, or MedQuAD."""
    path = find_file(folder, "flashcards|medquad")
    if path.is_dir():
        return read_medquad(path)
    return read_rows(path, lambda row: build_conversation(row["input"], row["output"]))


def find_exams(folder: Path) -> dict[str, Path]:
    """Return the files of the four exams, by name."""
    return {name: find_file(folder, pattern) for name, pattern in _EXAM_FILES.items()}
