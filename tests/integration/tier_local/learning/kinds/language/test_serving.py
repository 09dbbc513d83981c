"""The guide's server and request, on exported models."""

import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path

import httpx
import numpy as np
import pytest
from tenacity import Retrying, retry_if_exception_type, stop_after_delay, wait_fixed

import collegium
from tests.integration.tier_local.learning.training.test_saved_adapter import build_run, save_base
from tests.support.kind_tasks import run as run_command
from tests.support.paths import REPOSITORY
from tests.support.workers import ignore
from tier_local.common.compute import ComputeOptions
from tier_local.learning.training.learner import Learner

pytestmark = pytest.mark.slow

GUIDE = (REPOSITORY / "docs" / "how-to" / "language-models.md").read_text()
EXPORT, SERVE = map(shlex.split, re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL))
(REQUEST,) = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)
TEXTS = ["aaaa", "bbbb", "cccc"]
CASES = {"chat": ("chat", ["Rest.", "Tea.", "Sleep."]), "several tokens": ("choices", ["no", "yes", "maybe"])}
if os.environ.get("COLLEGIUM_DEEP") == "1":
    CASES["one token"] = ("choices", ["x", "y", "z"])


def train(folder: Path, completions: list[str], **data: object) -> collegium.Run:
    """Teach a tiny model one completion for each of `TEXTS`."""
    settings = {
        "name": "served",
        "model": collegium.draft(
            [{"text": f"Note {number}."} for number in range(10)],
            save_base(folder / "base"),
            private=False,
            one_row_per_person=True,
            model_cache=folder / "cache",
        ).settings["model"],
        "adapter": {"method": "lora", "rank": 8, "alpha": 16, "target_modules": ["all_linear", "lm_head"]},
        "data": {"max_tokens": 48, **data},
        "training": {"steps": 80, "batch_size": 3, "learning_rate": 0.01, "seed": 1},
        "aggregation": {"rule": "mean"},
    }
    task = collegium.Task(settings, folder / "cache")
    run, kind = build_run(task, folder / "run"), task.load_kind()
    rows = [{"prompt": text, "completion": each} for text, each in zip(TEXTS, completions, strict=True)]
    examples = kind.encode(task.check(rows).records).examples
    trained = Learner(kind, run.spec, ComputeOptions(threads=1)).train(
        run.load_adapter(), examples, "1", 1, ignore
    )
    run.add_adapter("federated", run.spec.manifest.encode(trained.tensors))
    return run


@contextmanager
def serve(folder: Path) -> Iterator[str]:
    """Run the guide's commands in a folder, and yield the port that replaces 8000."""
    with chdir(folder):
        run_command(*EXPORT[1:], "--model-cache=cache")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = str(probe.getsockname()[1])
    command = [Path(sys.executable).with_name(SERVE[0]), *(each.replace("8000", port) for each in SERVE[1:])]
    with subprocess.Popen(command, cwd=folder, env=os.environ | {"HF_HUB_OFFLINE": "1"}) as server:
        try:
            retry = retry_if_exception_type(httpx.TransportError)
            for attempt in Retrying(retry=retry, wait=wait_fixed(0.2), stop=stop_after_delay(180)):
                with attempt:
                    assert server.poll() is None
                    httpx.get(f"http://127.0.0.1:{port}/health", trust_env=False).raise_for_status()
            yield port
        finally:
            server.kill()


@pytest.mark.parametrize(("kind", "completions"), CASES.values(), ids=CASES)
def test_the_server_responds_as_predict_does(
    kind: str, completions: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    run = train(tmp_path, completions, kind=kind, **({"labels": completions} if kind == "choices" else {}))
    predictions = [each["prediction"] for each in run.predict([{"prompt": text} for text in TEXTS])]
    assert len(np.unique(predictions)) == len(TEXTS)
    with serve(tmp_path) as port:
        for text, prediction in zip(TEXTS, predictions, strict=True):
            code = REQUEST.replace("8000", port).replace("What helps against a cold?", text)
            exec(code, names := {})
            (choice,) = names["response"].choices
            assert (choice.message.content, choice.finish_reason) == (prediction, "stop")
