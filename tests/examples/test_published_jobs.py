"""The published jobs run with their own settings, on a tiny model and with fewer steps."""

import json
import re
import runpy
from importlib import import_module
from pathlib import Path
from unittest.mock import Mock

import pytest
from transformers import LlamaConfig, LlamaForCausalLM

import collegium
from tests.support.chat_tokenizer import make_tokenizer
from tests.support.paths import REPOSITORY
from tier_local.learning.models import model_cache

FOLDER = REPOSITORY / "examples/published-jobs"
OPTIONS = dict(zip("ABCD", ("even", "odd", "both", "none"), strict=True))
EXAMS = {
    "pubmedqa_test": {"question": "Is it?", "contexts": ["It is."], "answer": "yes"},
    "medmcqa_validation": {"question": "Is 2?", "opa": "a", "opb": "b", "opc": "c", "opd": "d", "cop": 0},
    "medqa_test": {"question": "Is 2?", "options": OPTIONS, "answer_idx": "A"},
    "careqa_en": {"question": "Is 2?", "op1": "a", "op2": "b", "op3": "c", "op4": "d", "cop": 4},
}


@pytest.mark.parametrize("file", sorted(FOLDER.glob("*.toml")), ids=lambda file: file.stem)
@pytest.mark.usefixtures("forks")
def test_a_job_prints_five_scores_and_its_cost(file: Path, tmp_path: Path) -> None:
    (data := tmp_path / "data").mkdir()
    cards = [{"input": f"Bed {at}?", "output": f"Ward {at % 3}."} for at in range(2400)]
    for name, rows in ({"flashcards": cards} | {name: [row] * 2 for name, row in EXAMS.items()}).items():
        (data / f"{name}.jsonl").write_text("\n".join(map(json.dumps, rows)))
    tokenizer = make_tokenizer()
    tokenizer.save_pretrained(tmp_path / "tiny")
    sizes = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1, "num_attention_heads": 2}
    LlamaForCausalLM(LlamaConfig(vocab_size=len(tokenizer), **sizes)).save_pretrained(tmp_path / "tiny")
    source, _ = model_cache.fetch_for_draft(str(tmp_path / "tiny"), tmp_path / "cache")
    task = collegium.Task.load(file, tmp_path / "cache")
    task = task.update(model=str(source), rounds=1, training={"steps": 1}, data={"max_tokens": 128})

    text = runpy.run_path(str(FOLDER / "launch.py"))["launch"](task, data, tmp_path / "run")
    rows = dict(re.findall(r"\| (base|federated|central) \| (.*) \|", text))
    assert rows.keys() == {"base", "federated"}
    *scores, average = map(float, rows["federated"].split(" | "))
    assert (len(scores), average) == (4, pytest.approx(sum(scores) / 4, abs=0.01))
    assert float(re.findall(r"([\d.]+) MiB", text)[0]) > 0


@pytest.mark.parametrize("job", sorted(file.stem for file in FOLDER.glob("*.toml")))
def test_the_command_launches_the_unedited_job(
    job: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    script = import_module("examples.published-jobs.launch")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.argv", ["launch", job, "--data=absent"])
    with pytest.raises(SystemExit, match="2"):
        script.main()
    monkeypatch.setattr(script, "launch", launch := Mock(return_value="the table"))
    script.main()
    (task, data, _), options = launch.call_args
    assert task.settings == collegium.Task.load(FOLDER / f"{job}.toml").settings
    assert (data, options, capsys.readouterr().out) == (Path("absent"), {"baselines": False}, "the table\n")
