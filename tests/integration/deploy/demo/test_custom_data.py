"""The demo's draft for a user's data file."""

import json
from pathlib import Path

import pytest

from deploy.demo import random_llama
from deploy.demo.custom_data import CustomData
from deploy.demo.profile import TINY
from tier_local.common.errors import InvalidInputError


def write_questions(file: Path, records: int) -> None:
    words = ["bone", "heart", "skin", "eye", "ear", "lung", "liver", "knee", "hand", "foot"]
    rows = [
        {"question": f"{words[n % 10]} {n * 7919}?", "answer": f"{words[n // 10 % 10]} {n * 104729} it is"}
        for n in range(records)
    ]
    file.write_text(json.dumps(rows))


def create_data(folder: Path, records: int) -> CustomData:
    random_llama.write(folder / "model")
    write_questions(folder / "questions.json", records)
    return CustomData(folder / "questions.json", (), str(folder / "model"), one_row_per_person=True)


def test_a_small_file_of_conversations_is_drafted_with_few_steps(tmp_path: Path) -> None:
    task, rows, policy = create_data(tmp_path, 150).draft(TINY, tmp_path / "models")
    built = task.build(tmp_path / "task")
    assert (len(list(rows.rows())), policy) == (150, {"min_group_records": 1})
    # A hospital with fewer records than a batch must not repeat them ten times.
    assert built.spec.training.count_steps(examples=12) == 2


def test_a_file_that_is_too_small_for_eight_hospitals_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match="30 usable records"):
        create_data(tmp_path, 30).draft(TINY, tmp_path / "models")
