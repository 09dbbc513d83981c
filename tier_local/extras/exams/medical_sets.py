"""The four medical benchmarks of the FlowerTune LLM Leaderboard: loading, prompts and scoring.

Each is read in its published format, or with the columns `question`, `options` (texts) and `answer` (a
letter); for PubMedQA, `contexts`, `question` and `answer`. Any file format of `row_files` works.

Scoring follows flowertune-llm/evaluation/medical in Flower's repository. The instructions are Meditron's
(arXiv:2311.16079).
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import InvalidRecordError, Message, Record
from tier_local.learning.data.row_files import RowFile

LEADERBOARD_BATCH_SIZE = 16
"""The leaderboard limits all completions of a batch to the length of the batch's first reference."""

_LETTERS = "ABCDE"
_PUBMEDQA_LABELS = ("yes", "no", "maybe")
_EXAM = (
    "You are a medical doctor answering realworld medical entrance exam questions. Based on your "
    "understanding of basic and clinical science, medical knowledge, and mechanisms underlying health, "
    "disease, patient care, and modes of therapy, answer the following multiple-choice question. Select "
    "one correct answer from A to D. Base your answer on the current and standard practices referenced in "
    "medical guidelines."
)

_INSTRUCTIONS = {
    "pubmedqa": (
        "As an expert doctor in clinical science and medical knowledge, can you tell me if the following "
        "statement is correct? Answer yes, no, or maybe."
    ),
    "medmcqa": _EXAM,
    "medqa": (
        "You are a medical doctor taking the US Medical Licensing Examination. You need to demonstrate your "
        "understanding of basic and clinical science, medical knowledge, and mechanisms underlying health, "
        "disease, patient care, and modes of therapy. Show your ability to apply the knowledge essential for "
        "medical practice. For the following multiple-choice question, select one correct answer from A to "
        "E. Base your answer on the current and standard practices referenced in medical guidelines."
    ),
    "careqa": _EXAM,
}


def load_benchmark(path: Path, name: str) -> tuple[list[Record], tuple[str, ...]]:
    """Load a benchmark's questions as records, and its labels: letters, or yes, no and maybe.

    Raises:
        InvalidInputError: The name is unknown, the file is missing or empty, or a row is malformed.
    """
    if name not in _INSTRUCTIONS:
        raise InvalidInputError(f"unknown medical set {name!r}; known: {', '.join(_INSTRUCTIONS)}")
    parse = _parse_pubmedqa if name == "pubmedqa" else _parse_multiple_choice
    records, label_sets = [], set()
    for location, row in _rows(path):
        try:
            body, labels, answer = parse(row)
        except (ValueError, KeyError, TypeError):
            raise InvalidInputError(f"{path} {location}: not in a known format of {name}") from None
        label_sets.add(labels)
        prompt = f"{_INSTRUCTIONS[name]}\n{body}\nThe answer is:"
        records.append(Record((Message(role="user", content=prompt),), answer))
    if not records:
        raise InvalidInputError(f"{path} contains no question")
    return records, max(label_sets, key=len)


def format_leaderboard_prompt(question: Record) -> str:
    """Wrap a benchmark question in the fixed ChatML-style prompt of the FlowerTune LLM Leaderboard."""
    return f"<|im_start|>question\n{question.messages[0].content}\n<|im_end|>\n<|im_start|>answer\n"


def parse_leaderboard_completion(completion: str, labels: Sequence[str]) -> str | None:
    """Return the label that a completion names, as the FlowerTune LLM Leaderboard parses it, or None.

    It compares the first letter, or for PubMedQA the whole text, ignoring case and punctuation.
    """
    words = re.sub(r"[^a-z0-9]+", " ", completion.lower()).strip()
    seen = words if labels == _PUBMEDQA_LABELS else words[:1]
    return next((answer for answer in labels if answer.lower() == seen), None)


def _rows(path: Path) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield each row with its location, for error messages."""
    file = RowFile.detect(path)
    if file.format == "JSON lines" and file.compression is None and path.suffix == ".json":
        # PubMedQA's original file is a single object, keyed by PubMed id.
        with suppress(ValueError):
            yield from ((f"question {name}", row) for name, row in json.loads(path.read_bytes()).items())
            return
    for row in file.rows():
        if isinstance(row.fields, InvalidRecordError):
            raise InvalidInputError(f"{path} {file.unit} {row.number}: {row.fields}")
        yield f"{file.unit} {row.number}", row.fields


def _parse_pubmedqa(row: Mapping[str, Any]) -> tuple[str, tuple[str, ...], int]:
    """Return a PubMedQA row's contexts and question, the labels, and the index of the correct one."""
    match row:
        case (
            {"QUESTION": str(question), "CONTEXTS": [*contexts], "final_decision": answer}
            | {"question": str(question), "context": {"contexts": [*contexts]}, "final_decision": answer}
            | {"question": str(question), "contexts": [*contexts], "answer": answer}
        ) if answer in _PUBMEDQA_LABELS:
            return "\n".join([*contexts, question]), _PUBMEDQA_LABELS, _PUBMEDQA_LABELS.index(answer)
    raise ValueError


def _parse_multiple_choice(row: Mapping[str, Any]) -> tuple[str, tuple[str, ...], int]:
    """Return a row's question with its options, their letters, and the index of the correct one."""
    match row:
        case {"opa": a, "opb": b, "opc": c, "opd": d, "cop": int(right)}:  # MedMCQA, counted from 0
            options = [a, b, c, d]
        case {"op1": a, "op2": b, "op3": c, "op4": d, "cop": right}:  # CareQA, counted from 1
            options, right = [a, b, c, d], int(right) - 1
        case {"options": dict(by_letter), "answer_idx": str(letter)}:  # MedQA, its own file
            options, right = [by_letter[key] for key in sorted(by_letter)], _LETTERS.index(letter)
        case {"options": [{"key": _, "value": _}, *_] as pairs, "answer": answer}:  # MedQA, as BigBio has it
            options = [pair["value"] for pair in pairs]
            right = options.index(answer)
        case {"options": [*options], "answer": str(letter)}:
            right = _LETTERS.index(letter)
        case _:
            raise ValueError
    if not 0 <= right < len(options) <= len(_LETTERS):
        raise ValueError
    question = row["question"]
    if not question.endswith(("?", ".")):
        question += "?"
    lines = [f"{letter}. {option}" for letter, option in zip(_LETTERS, options, strict=False)]
    return "\n".join([f"Question: {question}\n\nOptions:", *lines]), tuple(_LETTERS[: len(options)]), right
