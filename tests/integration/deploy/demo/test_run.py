"""The demo's draft for a user's data file."""

import json
from pathlib import Path

from deploy.demo import random_llama
from deploy.demo.profile import TINY
from deploy.demo.run import DemoOptions, draft_trial


def write_questions(file: Path, records: int) -> None:
    words = ["bone", "heart", "skin", "eye", "ear", "lung", "liver", "knee", "hand", "foot"]
    rows = [
        {"question": f"{words[n % 10]} {n * 7919}?", "answer": f"{words[n // 10 % 10]} {n * 104729} it is"}
        for n in range(records)
    ]
    file.write_text(json.dumps(rows))


def test_a_trial_adapts_a_small_model_whole_and_takes_few_steps(tmp_path: Path) -> None:
    random_llama.write(tmp_path / "model")
    write_questions(file := tmp_path / "questions.json", 150)
    options = DemoOptions(tmp_path / "models", model=str(tmp_path / "model"), one_row_per_person=True)
    task, limit = draft_trial(file, TINY, options)
    training = task.build(tmp_path / "task").spec.training
    assert task.settings["adapter"]["layers_to_transform"] == [0, 1, 2, 3]
    assert limit >= 150
    assert training.count_steps(examples=100_000) == 10
    # A hospital with one batch of records must not repeat them ten times.
    assert training.count_steps(examples=training.batch_size) == 1
