"""The demo with a user's data file: preparation, evaluation and sample completions."""

import json
from collections import Counter
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from contracts.task.parent import read_parent
from deploy.consortium.layout import RunLayout
from deploy.demo import custom_data, evaluation, random_llama
from deploy.demo.profile import NETWORK_NAMES
from tests.e2e.test_demo import write_letters
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import read_records
from tier_local.learning.tasks.task import Task


def write_questions(file: Path, records: int) -> None:
    words = ["bone", "heart", "skin", "eye", "ear", "lung", "liver", "knee", "hand", "foot"]
    rows = [
        {"question": f"{words[n % 10]} {n * 7919}?", "answer": f"{words[n // 10 % 10]} {n * 104729} it is"}
        for n in range(records)
    ]
    file.write_text(json.dumps(rows))


def prepare(layout: RunLayout, file: Path) -> tuple[Task, str]:
    random_llama.write(layout.folder / "model")
    data = custom_data.CustomData(file, (), str(layout.folder / "model"), one_row_per_person=True)
    return custom_data.prepare(data, layout.folder / "models", 1, layout.data)


def test_conversations_are_partitioned_evaluated_and_shown(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path / "run")
    layout.make()
    write_questions(tmp_path / "questions.json", 150)
    task, summary = prepare(layout, tmp_path / "questions.json")
    assert "150 records" in summary
    assert "questions.json" in summary
    built = task.build(layout.task)
    spec = built.spec
    files = sorted(layout.data.rglob("*.jsonl"))
    assert len(files) == 25
    # A hospital with fewer records than a batch must not repeat them ten times.
    assert spec.training.count_steps(examples=12) == 2
    assert sum(len(read_records(file, spec.data, pytest.fail)) for file in files) == 150

    model = read_parent(spec, spec.initial_adapter_digest, built.adapter_file.read_bytes())
    with closing(evaluation.BackgroundEvaluator(spec, task.load_kind(), layout.test_records)) as evaluator:
        evaluator.add_round(hub := Mock(), 1, Mock(number=1, model=model), num_samples=2)
        evaluator.add({"central": model.adapter})
        result = evaluator.wait()
    assert result.metrics == ["loss_nats"]
    losses = {name: each["loss_nats"].value for name, each in result.models.items()}
    assert losses == pytest.approx(dict.fromkeys(["base", "round 1", "central"], losses["base"]))
    assert "it is" in str(result)
    assert "it is" not in str(hub.post.call_args_list)


def test_networks_are_skewed_by_label_and_the_test_set_is_balanced(tmp_path: Path) -> None:
    def count_labels(file: str) -> Counter[str]:
        return Counter(json.loads(line)["label"] for line in (layout.data / file).read_text().splitlines())

    write_letters(tmp_path / "letters.csv")
    prepare(layout := RunLayout(tmp_path), tmp_path / "letters.csv")
    for network, label in zip(NETWORK_NAMES, "abcd", strict=True):
        labels = count_labels(f"{network}/hospital-1/train.jsonl")
        assert labels.total() / 2 < labels[label] < labels.total()
    assert set(count_labels("test.jsonl").values()) == {25}


def test_a_file_that_is_too_small_for_eight_hospitals_is_refused(tmp_path: Path) -> None:
    layout = RunLayout(tmp_path / "run")
    layout.make()
    write_questions(tmp_path / "questions.json", 30)
    with pytest.raises(InvalidInputError, match="30 usable records"):
        prepare(layout, tmp_path / "questions.json")
