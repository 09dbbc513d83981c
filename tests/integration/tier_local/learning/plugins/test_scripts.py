"""`collegium draft --script`, with scripts like the examples of NVFlare, FLock and Flower."""

import os
import random
import subprocess
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace
from typing import Any

import pytest

import collegium
from deploy.consortium.deployed.services import BIN
from deploy.demo import random_llama
from tests.support.paths import REPOSITORY
from tier_local.common.errors import InvalidInputError
from tier_local.extras.kinds.script import ScriptModel
from tier_local.extras.script_drafts import Script, choose_step_limit

pytestmark = pytest.mark.slow

_random = random.Random(0)
TABLE = [
    {"a": _random.gauss(-(n % 3 == 0), 0.3), "b": _random.random(), "label": int(n % 3 > 0)}
    for n in range(60)
]
FLOCK_MODEL = """
    import io, json, torch
    from flock_sdk import FlockModel, FlockSDK

    class Net(torch.nn.Sequential):
        def __init__(self, features):
            super().__init__(torch.nn.Linear(features, 1), torch.nn.Sigmoid())

    class Model(FlockModel):
        def init_dataset(self, path):
            self.rows = torch.tensor([list(row.values()) for row in json.load(open(path))])

        def train(self, parameters):
            net = Net(**json.load(open("config.json")))
            net.load_state_dict(torch.load(io.BytesIO(parameters)))
            optimizer = torch.optim.SGD(net.parameters(), 1)
            for batch in self.rows.split(10):
                optimizer.zero_grad()
                torch.nn.BCELoss()(net(batch[:, :-1]), batch[:, -1:]).backward()
                optimizer.step()
            torch.save(net.state_dict(), trained := io.BytesIO())
            return trained.getvalue()

    if __name__ == "__main__":
        FlockSDK(Model()).run()
"""


def draft(
    folder: Path, files: dict[str, str], rows: list[dict[str, Any]], **arguments: Any
) -> tuple[collegium.Task, str]:
    """Draft for the first of the files, and return the task and the messages."""
    for name, text in files.items():
        (folder / "job" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "job" / name).write_text(dedent(text))
    messages = list[str]()
    task = collegium.draft(
        rows,
        script=folder / "job" / next(iter(files)),
        one_row_per_person=True,
        private=False,
        model_cache=folder / "models",
        warn=messages.append,
        **arguments,
    )
    return task, "\n".join(messages)


def read_losses(messages: str) -> list[float]:
    (line,) = (each for each in messages.splitlines() if "voters' loss" in each)
    return [float(each) for each in line.split()[-3::2]]


def test_voters_score_a_flock_models_own_network(tmp_path: Path) -> None:
    # This one reads its parent by name, and with a prefix.
    script = FLOCK_MODEL.replace(
        "net.load_state_dict(torch.load(io.BytesIO(parameters)))",
        "net.load_state_dict({k: torch.load(io.BytesIO(parameters))['net.' + k] for k in net.state_dict()})",
    ).replace("save(net.state_dict()", "save(net.state_dict(prefix='net.')")
    task, messages = draft(tmp_path, {"model.py": script, "config.json": '{"features": 2}'}, TABLE)
    assert task.spec.data.options == {
        "factory": "model:Net",
        "arguments": {"features": 2},
        "returns_probabilities": True,
    }
    # The more frequent label comes first, so the only output is not that of the last label.
    before, after = read_losses(messages)
    assert after < 0.8 * before
    assert (task.spec.training.epochs, task.spec.training.steps) == (None, 4 * 6)
    assert {'  training.trainer_key_prefix = "net."', "  training.steps = 24"} <= set(messages.splitlines())


def test_a_draft_does_not_publish_a_name_as_the_key_prefix(tmp_path: Path) -> None:
    task = collegium.draft(
        TABLE, kind="tabular-classification", one_row_per_person=True, private=False, model_cache=tmp_path
    )
    names = [f"John_Smith_HIV.{each.name}" for each in task.build(tmp_path / "task").spec.manifest.tensors]
    plugin: Any = SimpleNamespace(wheel=SimpleNamespace(files={"model.py": FLOCK_MODEL.encode()}))
    script = Script(plugin, None, [], tmp_path, lambda _: None)
    with pytest.raises(InvalidInputError, match="John_Smith_HIV"):
        script._run_trials(task.settings, ScriptModel(names=names, peft=None), [], [])


def test_a_script_that_scales_its_inputs_needs_a_kind(tmp_path: Path) -> None:
    files = {"model.py": FLOCK_MODEL.replace("net(batch", "net(2 * batch"), "config.json": '{"features": 2}'}
    with pytest.raises(InvalidInputError, match="--kind"):
        draft(tmp_path, files, TABLE)


CLIENT_APP = {
    "app/client_app.py": """
        import base64, io, json, numpy, PIL.Image, torch
        from flwr.app import ArrayRecord, Message, RecordDict
        from flwr.clientapp import ClientApp
        from app.task import build

        app = ClientApp()

        @app.train()
        def train(message, context):
            rows = list(map(json.loads, open("train.jsonl")))
            images = (PIL.Image.open(io.BytesIO(base64.b64decode(row["img"]))) for row in rows)
            pixels = torch.tensor(numpy.stack(list(images)))[:, None] / 255
            (net := build()).load_state_dict(message.content["arrays"].to_torch_state_dict())
            optimizer = torch.optim.SGD(net.parameters(), message.content["config"]["lr"])
            for _ in range(context.run_config["local-epochs"] + context.node_config["partition-id"]):
                optimizer.zero_grad()
                labels = torch.tensor([row["label"] for row in rows])
                torch.nn.functional.cross_entropy(net((pixels - 0.4) / 0.25), labels).backward()
                optimizer.step()
            return Message(RecordDict({"arrays": ArrayRecord(net.state_dict())}), reply_to=message)
    """,
    "app/task.py": """
        from torch import nn
        def build(): return nn.Sequential(nn.Flatten(), nn.Linear(64, 12))
    """,
    "pyproject.toml": """
        project.dependencies = ["flwr[simulation]==1.42.0", "pillow", "torch==2.8.0"]
        tool.flwr.app.config = {local-epochs = 5, learning-rate = 0.1}
    """,
}
IMAGES = [
    {
        "img": [[_random.randrange(128) + 128 * (n % 2) for _ in range(8)] for _ in range(8)],
        "label": label,
    }
    for n, label in enumerate(20 * [2, 11])
]


def test_a_client_app_learns_from_normalized_images(tmp_path: Path) -> None:
    # The trainer and the voters import torchvision, whose wheel on PyPI is built for CUDA.
    files = CLIENT_APP | {
        "app/task.py": CLIENT_APP["app/task.py"] + "    import torchvision.transforms",
        "pyproject.toml": CLIENT_APP["pyproject.toml"].replace('"pillow"', '"torchvision==0.23.0"'),
    }
    task, messages = draft(tmp_path, files, IMAGES)
    assert [task.spec.data.options[key] for key in ("factory", "mean", "std")] == [
        "app.task:build",
        [0.4],
        [0.25],
    ]
    before, after = read_losses(messages)
    assert after < 0.5 * before


def test_a_draft_does_not_publish_the_mean_of_a_patients_image(tmp_path: Path) -> None:
    files = {name: text.replace("- 0.4", "- pixels[0].mean()") for name, text in CLIENT_APP.items()}
    with pytest.raises(InvalidInputError, match="constants"):
        draft(tmp_path, files, IMAGES)


def test_a_draft_takes_lora_and_the_key_prefix_from_a_hugging_face_script(tmp_path: Path) -> None:
    script = (REPOSITORY / "examples/from-nvflare/src/heart_nvflare/client_hf.py").read_text()
    script = script.replace('"all-linear"', '["q_proj", "v_proj"], layers_to_transform=[1]')
    script = script.replace("flare.patch(trainer,", 'flare.patch(trainer, server_key_prefix="model.",')
    random_llama.write(tmp_path / "llama")
    rows = [{"input": f"note {n}", "output": f"code {n}"} for n in range(12)]
    arguments = ["--model={model}", "--data={examples}", "--steps={steps}", "--rank=3", "--lr=0.01"]
    task, messages = draft(
        tmp_path, {"client.py": script}, rows, model=tmp_path / "llama", script_args=arguments
    )
    adapter = task.spec.adapter
    assert (adapter.rank, adapter.alpha, adapter.layers_to_transform) == (3, 6, (1,))
    assert adapter.target_modules == ("self_attn.q_proj", "self_attn.v_proj")
    assert task.spec.training.trainer_key_prefix == "model."
    assert (task.copied_values["adapter.rank"], task.copied_values["adapter.layers_to_transform"]) == (3, [1])
    assert task.spec.data.trainer_roles == {"input": "prompt", "output": "completion"}
    before, after = read_losses(messages)
    assert after < before


def test_a_script_that_reads_columns_which_do_not_exist_is_refused(tmp_path: Path) -> None:
    script = """
        import json
        import nvflare.client as flare
        size = sum(len(row.get("question", "")) for row in map(json.loads, open("train.jsonl")))
        flare.init()
        params = flare.receive().params
        flare.send(flare.FLModel(params={name: each + size + 1 for name, each in params.items()}))
    """
    random_llama.write(tmp_path / "llama")
    rows = [{"input": "x" * n, "output": f"code {n}"} for n in range(1, 13)]
    with pytest.raises(InvalidInputError, match="learns nothing"):
        draft(tmp_path, {"client.py": script}, rows, model=tmp_path / "llama")


def test_the_guides_commands_train_the_example(tmp_path: Path) -> None:
    guide = (REPOSITORY / "docs/how-to/plugins.md").read_text()
    commands = guide.split("```sh\n")[1].partition("```")[0].replace("examples/", f"{REPOSITORY}/examples/")
    settings = {"PATH": f"{BIN}:{os.environ['PATH']}", "COLLEGIUM_MODEL_CACHE": str(tmp_path / "models")}
    subprocess.run(["sh", "-ec", commands], cwd=tmp_path, env=os.environ | settings, check=True)
    run = collegium.Run.load(tmp_path / "run", tmp_path / "models")
    assert [each["prediction"] for each in run.predict([{"risk": -2}, {"risk": 2}])] == ["0", "1"]


def test_a_step_limit_that_leaves_too_little_room_is_reported() -> None:
    warnings: list[str] = []
    assert (choose_step_limit(10, 20, 1000, warnings.append), warnings) == (2000, [])
    assert (choose_step_limit(10, 20, 10_000, warnings.append), len(warnings)) == (10_000, 1)
    with pytest.raises(InvalidInputError):
        choose_step_limit(10, 20, 30_000, warnings.append)
