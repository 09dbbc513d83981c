"""Trainers in their own environments and sandboxes. Some tests install packages from pip's index."""

import json
import os
import subprocess
import tomllib
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pytest

from collegium.common.system.sandbox import Sandbox
from deploy.consortium.deployed.services import BIN
from deploy.demo import random_llama
from tests.support.kind_data import make_table
from tests.support.local_world import draft
from tests.support.one_hospital import CHAT
from tests.support.paths import REPOSITORY
from tests.support.plugins import lock_wheel, make_script_wheel, make_wheel
from tests.support.processes import is_alive, read_command_line
from tests.support.simulated_network import TABLE, SimulatedNetwork
from tests.support.waiting import until
from tier_local.common.errors import JobFailedError
from tier_local.common.rules import Rule
from tier_local.learning.models import model_cache
from tier_local.learning.plugins.authoring import build_wheel
from tier_local.learning.plugins.environment import list_pip_paths
from tier_local.messages import Train
from tier_local.privacy.keys import Identity
from tier_local.site.cache import SiteCache
from tier_local.site.settings import SiteFile

pytestmark = pytest.mark.slow

EXAMPLE = REPOSITORY / "examples" / "from-nvflare"
RUNTIME = "tier_local.learning.plugins.runtime"
ROWS = make_table(40)
CONVERSATIONS = [
    {"messages": [{"role": "user", "content": "ab"[n % 2]}, {"role": "assistant", "content": "xy"[n % 2]}]}
    for n in range(12)
]
SCRIPT = "import nvflare.client as flare\nflare.init()\nparams = flare.receive().params\n"


def create_chat_network(
    folder: Path, wheel: bytes, method: str = "lora", **training: Any
) -> SimulatedNetwork:
    random_llama.write(folder / "random-llama")
    model_cache.add_by_name(str(folder / "random-llama"), folder / "models")
    task = draft(data=CHAT, adapter={"method": "lora", "rank": 8, "alpha": 16})
    if method == "full":
        task |= {"adapter": {"method": "full"}, "aggregation": {"rule": "mean"}}
    return SimulatedNetwork(
        folder, [CONVERSATIONS], task, wheel, **{"steps": 20, "trainer": "own"} | training
    )


def test_a_trainer_reaches_only_the_permitted_columns(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SITE_SECRET", "1")
    code = f"""
        import os, socket, pytest

        def train(context):
            assert set(context.records[0]) == {{"age", "label"}} and "SITE_SECRET" not in os.environ
            for path, mode in [("records/heldout.jsonl", "r"), ("policy.json", "r"), ("state/x", "w")]:
                pytest.raises(PermissionError, open, "{tmp_path}/h1/" + path, mode)
            pytest.raises(PermissionError, open, __file__, "a")
            pytest.raises(ImportError, __import__, "peft")
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                pytest.raises(PermissionError, socket.socket, socket.AF_INET, kind)
            return {{name: each + len(context.examples) for name, each in context.parent.items()}}
    """
    network = SimulatedNetwork(
        tmp_path, [ROWS], wheel=lock_wheel(make_wheel(code, requires=["pytest"])), trainer="own"
    )
    assert network.train()["mlp.0.bias"].tolist() == [40, 40]


def test_dependencies_can_be_downloaded_inside_the_apis_sandbox(tmp_path: Path) -> None:
    (wheel := tmp_path / "own.whl").write_bytes(lock_wheel(make_wheel(requires=["six==1.16.0"])))
    sandbox = Sandbox(read=tuple(list_pip_paths()), write=(tmp_path,))
    command = sandbox.command(
        [str(BIN / "collegium"), "plugin", "install", str(wheel), "--model-cache=models"]
    )
    subprocess.run(command, cwd=tmp_path, env=os.environ | {"HOME": str(tmp_path)}, check=True)
    assert any(tmp_path.glob("models/plugins/*/environment/lib/*/site-packages/six.py"))


@pytest.mark.parametrize(
    ("code", "cause"),
    [
        ("raise KeyError(open('train.jsonl').read())", "KeyError in own_code.py line 4"),
        ("pass", "flare.send"),
        ("import os; os.abort()", "exit code"),
        ("params['standardize.mean'] += 1; flare.send(flare.FLModel(params=params))", "standardize.mean"),
        ("del params['mlp.0.bias']; flare.send(flare.FLModel(params=params))", "mlp.0.bias"),
        ("import torch\nwhile True: torch.optim.SGD([params['mlp.0.bias']]).step()", "training.steps"),
    ],
)
def test_a_failure_is_explained_only_locally_and_quotes_no_record(
    tmp_path: Path, code: str, cause: str
) -> None:
    network = SimulatedNetwork(tmp_path, [ROWS], wheel=make_script_wheel(SCRIPT + code), trainer="own")
    is_from_site = cause in ("exit code", "training.steps")
    with pytest.raises(JobFailedError) as failure:
        network.train()
    assert (cause in network.read_log()) == is_from_site
    assert cause not in str(failure.value)
    assert '"age"' not in network.read_log()
    if is_from_site:
        return

    settings = json.loads(network.file.read_text())
    settings["sites"][0]["log_trainer_output"] = True
    network.file.write_text(json.dumps(settings))
    with pytest.raises(JobFailedError):
        network.train(round_number=2)
    assert cause in network.read_log()


def test_a_pause_ends_a_trainer_and_its_children(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    code = """
        import subprocess, time
        try:
            child = subprocess.Popen(["sleep", "600"], env={}, start_new_session=True)
        except PermissionError:
            child = subprocess.Popen(["sleep", "600"], env={})
        open(f"{child.pid}.pid", "w")
        time.sleep(600)
    """
    network = SimulatedNetwork(tmp_path, [ROWS], wheel=make_wheel(code), trainer="own")
    with ThreadPoolExecutor() as pool:
        training = pool.submit(network.train)
        until(lambda: any(tmp_path.glob("trainer-*/*.pid")), 300)
        (file,) = tmp_path.glob("trainer-*/*.pid")
        (tmp_path / "h1" / "STOP").touch()
        assert training.exception(timeout=120).rule is Rule.PAUSED
    until(lambda: not is_alive(int(file.stem)))
    assert not file.parent.exists()


LOOP = """
    import json
    import nvflare.client as flare

    train, valid = (list(map(json.loads, open(name))) for name in ("hospital-1/train.jsonl", "valid.jsonl"))
    assert not {row["age"] for row in train} & {row["age"] for row in valid}
    assert {type(row["age"]) for row in train} == {int}
    flare.init()
    inner_rounds = 0
    while flare.is_running():
        params, inner_rounds = flare.receive().params, inner_rounds + 1
        params["model.mlp.0.bias"][0] = inner_rounds
        params["model.mlp.0.bias"][1] = 100 * len(train) + len(valid)
        flare.send(flare.FLModel(params=params))
"""


def create_loop_network(folder: Path) -> SimulatedNetwork:
    rows = [{"age": str(number), "label": ("no", "yes")[number % 2]} for number in range(40)]
    task = TABLE | {"data": TABLE["data"] | {"trainer_types": {"age": "integer"}}}
    training = {"trainer": "own", "steps": 30, "inner_rounds": 3, "trainer_key_prefix": "model."}
    return SimulatedNetwork(folder, [rows], task, make_script_wheel(LOOP), **training)


def test_a_script_lasts_for_the_round_and_gets_typed_columns_a_validation_file_and_its_prefix(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert create_loop_network(tmp_path).train()["mlp.0.bias"].tolist() == [3, 3604]
    assert not any(tmp_path.glob("trainer-*"))


def test_a_script_lasts_for_one_inner_round_under_secure_aggregation(tmp_path: Path) -> None:
    wheel = make_script_wheel("""
        import nvflare.client as flare

        flare.init()
        inner_rounds = 0
        while flare.is_running():
            params, inner_rounds = flare.receive().params, inner_rounds + 1
            params["mlp.0.bias"][:] = inner_rounds
            flare.send(flare.FLModel(params=params))
    """)
    training = {"trainer": "own", "steps": 20, "inner_rounds": 2, "secure_aggregation": True}
    network = SimulatedNetwork(tmp_path, [ROWS] * 3, TABLE, wheel, **training)
    peers = {name: Identity.for_simulation(name).fingerprint for name in network.hospitals}
    network.permit(peers=peers, secure_aggregation={"min_sites": 3})
    assert network.train()["mlp.0.bias"].tolist() == pytest.approx([1, 1])


def test_a_script_waits_suspended_and_does_not_outlast_a_change_of_the_records(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    network, advance = create_loop_network(tmp_path), SiteCache.advance

    def remove_a_record(cache: SiteCache, site: SiteFile, request: Train) -> None:
        if request.inner_round.number == 2:
            (trainer,) = (each for each in psutil.Process().children() if RUNTIME in read_command_line(each))
            until(lambda: trainer.status() == psutil.STATUS_STOPPED)
            file = site.data_folder / "train.jsonl"
            file.write_text(file.read_text().partition("\n")[2])
        advance(cache, site, request)

    monkeypatch.setattr(SiteCache, "advance", remove_a_record)
    assert network.train()["mlp.0.bias"].tolist() == [2, 3504]


def test_a_script_without_a_loop_starts_anew_and_may_add_a_prefix(tmp_path: Path) -> None:
    code = "params['mlp.0.bias'] += 1\n"
    code += "flare.send(flare.FLModel(params={'model.' + name: each for name, each in params.items()}))"
    wheel = make_wheel(SCRIPT + code, "collegium.scripts", "own_code")
    network = SimulatedNetwork(tmp_path, [ROWS], wheel=wheel, trainer="own", steps=20, inner_rounds=2)
    assert network.train()["mlp.0.bias"].tolist() == [2, 2]


def test_a_script_gets_a_language_models_weights_and_may_send_differences(tmp_path: Path) -> None:
    code = "name = 'model.norm.weight'\n"
    code += "flare.send(flare.FLModel(params={name: params[name]}, params_type='DIFF'))"
    trained = create_chat_network(tmp_path, make_script_wheel(SCRIPT + code), "full").train()
    assert {name: set(each) for name, each in trained.items() if each.any()} == {"model.norm.weight": {1}}


def test_a_trainer_may_return_a_lower_rank(tmp_path: Path) -> None:
    wheel = make_wheel("""
        def train(context):
            ones = {name: 0 * each + 1 for name, each in context.parent.items()}
            return {name: each[:1] if "lora_A" in name else each[:, :1] for name, each in ones.items()}
    """)
    a, b, *_ = create_chat_network(tmp_path, wheel).train().values()
    np.testing.assert_array_equal(b @ a, 1)


def test_a_patched_lightning_trainer_learns(tmp_path: Path) -> None:
    task = tomllib.loads((EXAMPLE / "task.toml").read_text())
    task["data"]["kind"] = "heart-lightning"
    rows = [
        dict.fromkeys(task["data"]["inputs"]) | {"age": 30 + n, "label": "none" if n < 25 else "disease"}
        for n in range(50)
    ]
    network = SimulatedNetwork(
        tmp_path, [rows], task, build_wheel(EXAMPLE, tmp_path).read_bytes(), trainer="lightning"
    )
    network.train(round_number=2)
    assert network.measure_loss_ratio() < 0.6


def test_a_patched_hugging_face_trainer_learns_with_another_transformers(tmp_path: Path) -> None:
    version = "4.57.6"
    code = f"import transformers\nassert transformers.__version__ == '{version}'\n"
    code += (EXAMPLE / "src/heart_nvflare/client_hf.py").read_text()
    wheel = make_script_wheel(code, [f"transformers=={version}", "peft==0.17.1"])
    args = [
        "--model={model}",
        "--data={examples}",
        "--steps={steps}",
        "--lr={learning_rate}",
        "--seed={seed}",
    ]
    network = create_chat_network(tmp_path, wheel, trainer_args=args)
    network.train(round_number=2)
    assert network.measure_loss_ratio() < 0.5
    assert metadata.version("transformers") != version


def test_the_trl_example_learns(tmp_path: Path) -> None:
    wheel = build_wheel(REPOSITORY / "examples" / "trl-trainer", tmp_path).read_bytes()
    network = create_chat_network(tmp_path, wheel, trainer="trl", batch_size=6, micro_batch_size=8)
    network.train()
    assert network.measure_loss_ratio() < 0.5
