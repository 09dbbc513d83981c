"""The demo with a user's data file: its draft, the evaluation of its rounds, and sample completions."""

import json
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from deploy.demo import random_llama
from deploy.demo.custom_data import CustomData
from deploy.demo.profile import TINY
from deploy.demo.run import evaluate_rounds
from tier_local.common.errors import InvalidInputError
from tier_local.learning.run import RoundSummary, Run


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


def test_conversations_are_drafted_evaluated_by_round_and_shown(tmp_path: Path) -> None:
    task, rows, policy = create_data(tmp_path, 150).draft(TINY, tmp_path / "models")
    built = task.build(tmp_path / "task")
    assert (len(list(rows.rows())), policy) == (150, {"min_group_records": 1})
    # A hospital with fewer records than a batch must not repeat them ten times.
    assert built.spec.training.count_steps(examples=12) == 2

    run = Run.create(tmp_path / "run", built.spec, model_cache=task.model_cache, columns=task.columns)
    for name in ("central", "federated"):
        run.add_adapter(name, built.adapter_file.read_bytes())
    for number in (1, 2):
        run.add_round(
            RoundSummary.model_construct(round=number, model_digest=built.spec.initial_adapter_digest)
        )
    hub = Mock(download=lambda _, file: shutil.copy(built.adapter_file, file))
    result = evaluate_rounds(run, [replace(rows, content=rows.content[:10])], hub)

    assert (result.metrics, list(result.models)) == (
        ["loss_nats"],
        ["base", "round 1", "federated", "central"],
    )
    losses = [each["loss_nats"].value for each in result.models.values()]
    assert losses == pytest.approx(losses[:1] * 4)
    assert "it is" in str(result)


def test_a_file_that_is_too_small_for_eight_hospitals_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match="30 usable records"):
        create_data(tmp_path, 30).draft(TINY, tmp_path / "models")
