"""Runs the commands of docs/tutorials/train.md verbatim and in order."""

import json
import re
from pathlib import Path

import pytest

from deploy.demo import random_llama
from tests.support.commands import run_page

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forks")]


def write_records(file: Path, columns: str, encoding: str, patients: range) -> None:
    lines = [f"P{n};How much for patient {n}?;{'one tablet ' * (n % 3 + 1)}at {n}" for n in patients]
    file.write_text("\r\n".join([f"mrn;{columns}", *lines]), encoding=encoding)


def test_every_command_of_the_document_works(tmp_path: Path) -> None:
    random_llama.write(tmp_path / "my-model")
    config = json.loads((tmp_path / "my-model" / "config.json").read_bytes())
    # This model has one token per byte, and an exam question has more than 512.
    config["max_position_embeddings"] = 4096
    (tmp_path / "my-model" / "config.json").write_text(json.dumps(config))
    exam = {"question": "Which is a metal?", "options": ["iron", "wood", "milk", "rain"], "answer": "A"}
    (tmp_path / "medqa.jsonl").write_text(json.dumps(exam))
    write_records(tmp_path / "notes.csv", "Question;Answer", "utf-8-sig", range(200))
    write_records(tmp_path / "test.csv", "Question;Answer", "utf-8", range(200, 212))
    write_records(tmp_path / "letters.csv", "Frage;Antwort", "utf-16", range(60))
    output = run_page("tutorials/train.md", tmp_path)
    assert "60 of 60" in output
    assert "⟦one tablet" in output
    assert (tmp_path / "hospital" / "heldout.jsonl").is_file()
    comparison = r"(?m)^chrf +base .*\n.* alone .*\n.* alone .*\n +federated .*\n +central "
    assert len(re.findall(comparison, output)) == 1
    assert (tmp_path / "results.png").is_file()
    assert (tmp_path / "predictions.csv").read_bytes().startswith(b"patient,prediction\nP200,")
    assert "no better than the best constant answer" in output
    assert (tmp_path / "my-trained-model" / "model.safetensors").is_file()
    assert (tmp_path / "my-adapter" / "adapter_model.safetensors").is_file()
