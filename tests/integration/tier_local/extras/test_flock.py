"""FLock's model protocol against the real `flock-sdk`, which is GPL and is installed only by these tests."""

import base64
import io
import json
import os
import tomllib
from pathlib import Path
from typing import Any

import httpx
import pytest
import torch
from fastapi.testclient import TestClient

import collegium
from collegium.common.system.processes import ProcessTree
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.deployed.services import BIN
from deploy.hub.ports import is_port_in_use
from examples.common.payments import generate_payment
from tests.integration.tier_local.privacy.test_precision import TABLE
from tests.integration.tier_local.privacy.test_probes import PATIENTS, PUBLIC
from tests.support.kind_data import make_table
from tests.support.paths import REPOSITORY
from tests.support.plugins import lock_wheel, make_wheel
from tests.support.simulated_network import SimulatedNetwork
from tests.support.waiting import until
from tier_local.common.errors import InvalidInputError
from tier_local.extras.flock.parameters import _convert
from tier_local.extras.flock.participant import Participant
from tier_local.extras.flock.server import TOKEN_FILE, create_app

pytestmark = pytest.mark.slow

EXAMPLE = REPOSITORY / "examples" / "from-flock"
MODEL = """
    import sys
    from flock_sdk import FlockModel, FlockSDK
    from fraud_flock.model import FraudModel

    class Model(FraudModel, FlockModel):
        pass

    if __name__ == "__main__":
        # The SDK would read /dataset.json, and listen on all addresses.
        Model.init_dataset = lambda self, _: FraudModel.init_dataset(self, sys.argv[1])
        FlockSDK(Model()).flask.run("127.0.0.1", int(sys.argv[2]))
"""


def encode(value: object) -> str:
    torch.save(value, file := io.BytesIO())
    return base64.b64encode(file.getvalue()).decode()


def decode(parameters: str) -> dict[str, torch.Tensor]:
    return torch.load(io.BytesIO(base64.b64decode(parameters)), weights_only=True)


def call(url: str, method: str, **fields: object) -> Any:
    # Without a content type, which the SDK does not need.
    body = json.dumps({"method": method, **fields})
    response = httpx.post(f"{url}/call", content=body, timeout=600, trust_env=False)
    ((name, value),) = response.raise_for_status().json().items()
    assert name == ("accuracy" if method == "evaluate" else "parameters")
    return value


def test_a_network_and_the_sdk_train_together(tmp_path: Path) -> None:
    files = {f"fraud_flock/{each.name}": each.read_text() for each in EXAMPLE.glob("src/*/*.py")}
    files["own-1.dist-info/entry_points.txt"] = (
        "[collegium.kinds]\ncard-fraud = fraud_flock.kind:CardFraud\n"
        "[collegium.flock_models]\nflock = own_code:Model"
    )
    rows, task = list(map(generate_payment, range(100))), tomllib.loads((EXAMPLE / "task.toml").read_text())
    network = SimulatedNetwork(
        tmp_path,
        [rows[:50], rows[50:]],
        task,
        lock_wheel(make_wheel(MODEL, requires=["flock-sdk==0.0.3"], files=files)),
    )
    network.permit(destinations=["flock"])
    (dataset := tmp_path / "dataset.json").write_text(json.dumps(rows))
    ports = reserve_port(), reserve_port()
    options = ["--spec", network.spec_file, "--network", network.file, "--initial-adapter", network.initial]
    with ProcessTree() as tree:
        tree.start(
            [
                network.plugin.environment.python,
                network.plugin.code_folder / "own_code.py",
                dataset,
                str(ports[0]),
            ]
        )
        tree.start(
            [
                BIN / "collegium",
                "node",
                "flock",
                *options,
                "--out",
                tmp_path / "flock",
                "--score=negative-loss",
                f"--port={ports[1]}",
            ]
        )
        until(lambda: all(is_port_in_use(("127.0.0.1", port)) for port in ports), 300)
        until((token := tmp_path / "flock" / TOKEN_FILE).exists, 60)
        assert token.stat().st_mode & 0o077 == 0
        sdk, ours = f"http://127.0.0.1:{ports[0]}", f"http://127.0.0.1:{ports[1]}/{token.read_text().strip()}"
        theirs = call(sdk, "train")
        continued = call(ours, "train", parameters=theirs)
        means = [call(url, "aggregate", parameters_list=[theirs, continued]) for url in (sdk, ours)]
        torch.testing.assert_close(*map(decode, means))
        assert call(sdk, "evaluate", parameters=means[1]) > 0.95
        before, after = (call(ours, "evaluate", parameters=each) for each in (theirs, continued))
        for empty in ({}, {"parameters": None}, {"parameters": ""}):
            assert call(sdk, "evaluate", **empty) <= 1
            assert call(ours, "evaluate", **empty) < before < after + 0.01 <= 0.01
        assert continued != theirs
        assert [
            httpx.get(f"http://127.0.0.1:{port}/call", trust_env=False).status_code for port in ports
        ] == [405, 405]


def connect(network: SimulatedNetwork) -> TestClient:
    participant = Participant(
        network.spec_file, network.file, network.initial, network.folder / "flock", 1, 600
    )
    return TestClient(create_app(participant, "secret"), base_url="http://localhost/secret")


def test_training_needs_consent_and_happens_once_across_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The other tests convert parameters in the sandbox, which imports PyTorch for each.
    monkeypatch.setattr("tier_local.extras.flock.parameters._run_child", _convert)
    network = SimulatedNetwork(tmp_path, [make_table(40)])
    for method in ("train", "evaluate"):
        assert connect(network).post("/call", json={"method": method}).json()["code"] == "policy_refused"
    network.permit(destinations=["flock"])
    first, repeated = (connect(network).post("/call", json={"method": "train"}).json() for _ in range(2))
    (sent,) = network.list_egress("hospital-1", "adapter")
    assert first == repeated
    assert "flock" in sent.recipient
    assert connect(network).post("/call", json={"method": "train", **first}).json() != first
    assert json.loads((tmp_path / "flock" / "round.json").read_text())["number"] == 2


def test_a_private_task_needs_probes_and_is_scored_on_them(tmp_path: Path) -> None:
    network = SimulatedNetwork(tmp_path, [make_table(40)])

    def join(name: str, **options: Any) -> Participant:
        task = collegium.draft(PATIENTS, kind=TABLE, site_column="hospital", **options)
        network.spec = task.build(tmp_path / name).spec
        network.permit(destinations=["flock"])
        files = tmp_path / name / "task.json", network.file, tmp_path / name / "adapter.safetensors"
        return Participant(*files, tmp_path / "flock", 1, 600)

    with pytest.raises(InvalidInputError, match="--probes"):
        join("blind")
    assert join("probed", probes=PUBLIC).evaluate(b"") > 0
    assert network.list_egress("hospital-1", "probe_losses")


def test_hostile_input_is_refused(tmp_path: Path) -> None:
    class Exploit:
        def __reduce__(self) -> tuple[Any, ...]:
            return os.mkdir, (str(tmp_path / "owned"),)

    client = connect(SimulatedNetwork(tmp_path, [make_table(40)]))
    good = {"mlp.0.weight": torch.ones(2, 2, dtype=torch.bfloat16), "mlp.0.bias": torch.ones(2)}
    biases = [
        Exploit(),
        torch.full((2,), torch.nan),
        torch.ones(1).half().expand(1 << 40),
        torch.ones(1 << 16),
    ]
    entries = [encode(good), "!!", *(encode(good | {"mlp.0.bias": each}) for each in biases)]
    reply = client.post("/call", json={"method": "aggregate", "parameters_list": entries}).json()
    assert reply["skipped"] == [1, 2, 3, 4, 5]
    torch.testing.assert_close(decode(reply["parameters"]), good, check_dtype=False)
    assert not (tmp_path / "owned").exists()
    for body in (
        {"method": "exec"},
        {"method": "aggregate"},
        {"method": "train", "parameters": "!!"},
        "x" * (4 << 20),
    ):
        assert client.post("/call", json=body).json()["code"] == "invalid_input"
    for url in ("http://localhost/call", "http://localhost/wröng/call"):
        assert client.post(url, json={"method": "train"}).json()["code"] == "not_allowed"
