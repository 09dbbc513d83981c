"""Unsloth trains in a plugin's sandbox, by the commands of its example."""

import json
import re
import shlex
import shutil
from pathlib import Path

import pytest

import collegium
from deploy.demo import random_llama
from tests.support.kind_tasks import run as run_command
from tests.support.paths import REPOSITORY


@pytest.mark.timeout(1500)
def test_from_the_script_to_the_export(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    # The draft writes a lock file beside the script.
    example = shutil.copytree(REPOSITORY / "examples/unsloth", tmp_path / "examples/unsloth")
    random_llama.write(tmp_path / "tiny")
    rows = [{"prompt": f"Bed {at}?", "completion": f"It is bed {at} of ward 3."} for at in range(300)]
    Path("notes.jsonl").write_text("\n".join(map(json.dumps, rows)))
    (commands,) = re.findall(r"```sh\n(.*?)```", (example / "README.md").read_text(), re.DOTALL)
    commands = commands.replace("export run", "export --base=tiny run")
    for command in re.sub(r"HuggingFaceTB/\S+", "./tiny", commands).replace("\\\n", "").splitlines():
        run_command(*shlex.split(command)[1:], "--model-cache=cache")
    losses = collegium.Run.load("run", "cache").evaluate(rows[:20], num_generated=0).models
    assert losses["federated"]["loss_nats"].value < losses["base"]["loss_nats"].value
    assert Path("model/adapter_config.json").exists()
