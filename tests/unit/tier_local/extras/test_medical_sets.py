"""Tests for the published formats of the four medical benchmarks, their prompts and their parsing."""

import json
from pathlib import Path
from typing import Any

import pytest

from tier_local.common.errors import InvalidInputError
from tier_local.extras.exams.medical_sets import (
    format_leaderboard_prompt,
    load_benchmark,
    parse_leaderboard_completion,
)

OPTIONS = ["Zinc", "Iron", "Lead", "Tin"]
PROMPT = "Question: Which metal carries oxygen?\n\nOptions:\nA. Zinc\nB. Iron\nC. Lead\nD. Tin"
QUESTION = {"question": "Which metal carries oxygen"}
MCQ: dict[str, tuple[str, dict[str, Any]]] = {
    "ours": ("medmcqa", {"options": OPTIONS, "answer": "B"}),
    "MedMCQA": (
        "medmcqa",
        dict(zip(("opa", "opb", "opc", "opd"), OPTIONS, strict=True)) | {"cop": 1},
    ),
    "CareQA": ("careqa", dict(zip(("op1", "op2", "op3", "op4"), OPTIONS, strict=True)) | {"cop": 2}),
    "MedQA": (
        "medqa",
        {"options": dict(zip("ABCD", OPTIONS, strict=True)), "answer": "Iron", "answer_idx": "B"},
    ),
    "MedQA of BigBio": (
        "medqa",
        {
            "options": [{"key": key, "value": value} for key, value in zip("ABCD", OPTIONS, strict=True)],
            "answer": "Iron",
        },
    ),
}
PUBMEDQA: dict[str, Any] = {
    "ours": {"question": "Is it so?", "contexts": ["One.", "Two."], "answer": "maybe"},
    "the hub's": {
        "question": "Is it so?",
        "context": {"contexts": ["One.", "Two."]},
        "final_decision": "maybe",
    },
    "BigBio's": {"QUESTION": "Is it so?", "CONTEXTS": ["One.", "Two."], "final_decision": "maybe"},
}


@pytest.mark.parametrize("form", MCQ)
def test_every_published_format_gives_the_same_prompt(form: str, tmp_path: Path) -> None:
    which, fields = MCQ[form]
    (tmp_path / "set.jsonl").write_text(json.dumps(QUESTION | fields) + "\n")
    (question,), labels = load_benchmark(tmp_path / "set.jsonl", which)
    instruction, _, rest = question.messages[0].content.partition("\n")
    assert instruction.startswith("You are a medical doctor")
    assert rest == f"{PROMPT}\nThe answer is:"
    assert (labels[question.stratum], labels) == ("B", ("A", "B", "C", "D"))


@pytest.mark.parametrize("form", PUBMEDQA)
def test_pubmedqa_prompt_includes_its_contexts(form: str, tmp_path: Path) -> None:
    (tmp_path / "set.json").write_text(json.dumps([PUBMEDQA[form]]))
    (question,), labels = load_benchmark(tmp_path / "set.json", "pubmedqa")
    assert question.messages[0].content.endswith("\nOne.\nTwo.\nIs it so?\nThe answer is:")
    assert labels[question.stratum] == "maybe"
    assert format_leaderboard_prompt(question).startswith("<|im_start|>question\nAs an expert doctor")
    assert format_leaderboard_prompt(question).endswith("The answer is:\n<|im_end|>\n<|im_start|>answer\n")


def test_original_pubmedqa_file_is_keyed_by_id(tmp_path: Path) -> None:
    rows = {"123": PUBMEDQA["BigBio's"], "456": PUBMEDQA["BigBio's"]}
    (tmp_path / "ori_pqal.json").write_text(json.dumps(rows, indent=2))
    assert len(load_benchmark(tmp_path / "ori_pqal.json", "pubmedqa")[0]) == 2


@pytest.mark.parametrize("fields", [{"options": OPTIONS, "answer": "E"}, {"options": OPTIONS}, {}])
def test_unknown_format_is_rejected_with_its_line_number(fields: dict[str, Any], tmp_path: Path) -> None:
    lines = [QUESTION | MCQ["ours"][1], QUESTION | fields]
    (tmp_path / "set.jsonl").write_text("\n".join(map(json.dumps, lines)))
    with pytest.raises(InvalidInputError, match=r"line 2: .*medqa"):
        load_benchmark(tmp_path / "set.jsonl", "medqa")


@pytest.mark.parametrize(
    ("completion", "letter", "verdict"),
    [
        ("B", "B", None),
        (" b. Iron", "B", None),
        ("Yes", None, "yes"),
        ("maybe.", None, "maybe"),
        ("yes it is", None, None),
        ("", None, None),
    ],
)
def test_completion_is_parsed_as_an_option_letter_or_a_whole_word(
    completion: str, letter: str | None, verdict: str | None
) -> None:
    assert parse_leaderboard_completion(completion, ("A", "B", "C", "D")) == letter
    assert parse_leaderboard_completion(completion, ("yes", "no", "maybe")) == verdict
