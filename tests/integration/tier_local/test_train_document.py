"""Runs the commands of docs/tutorials/train.md verbatim and in order."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from deploy.demo import random_llama
from tests.support.paths import REPOSITORY

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

DOCUMENT = REPOSITORY / "docs/tutorials/train.md"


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
    write_records(tmp_path / "letters.csv", "Frage;Antwort", "cp1252", range(60))
    blocks = re.findall(r"^```sh\n(.*?)^```$", DOCUMENT.read_text(), flags=re.MULTILINE | re.DOTALL)
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", "\n".join(blocks)],
        cwd=tmp_path,
        # One thread each: other tests run beside this one.
        env=os.environ
        | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "OMP_NUM_THREADS": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-2_000:] + done.stderr
    assert "60 of 60" in done.stdout
    assert "⟦one tablet" in done.stdout
    assert (tmp_path / "hospital" / "heldout.jsonl").is_file()
    assert (
        len(
            re.findall(
                r"(?m)^chrf +base .*\n.* alone .*\n.* alone .*\n +federated .*\n +central ", done.stdout
            )
        )
        == 1
    )
    assert (tmp_path / "results.png").is_file()
    assert (tmp_path / "predictions.csv").read_bytes().startswith(b"patient,prediction\nP200,")
    assert "majority baseline: accuracy 1.000" in done.stdout
    assert (tmp_path / "my-trained-model" / "model.safetensors").is_file()
    assert (tmp_path / "my-adapter" / "adapter_model.safetensors").is_file()
