"""A network's metrics in real MLflow and TensorBoard, read back with their own tools."""

import logging
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from contracts.digests import ZERO_DIGEST
from deploy.consortium.deployed.ports import reserve_port
from tests.support.task_specs import task_spec
from tier_local.common.network import Network, Site
from tier_local.common.report import EvaluateReport, TrainReport
from tier_local.extras import tracking

SERVER = """
import sys
from mlflow.server import app
app.run(host="127.0.0.1", port=int(sys.argv[1]))
"""
START_SECONDS = 120.0
SPEC = task_spec()


def network(place: str | None) -> Network:
    sites = (Site(name="north-1", data_folder=Path("records")),)
    return Network(name="north", sites=sites, model_cache=Path("models"), tracking=place)


def trained(loss_nats: float) -> TrainReport:
    return TrainReport(
        task_digest=SPEC.digest,
        network="north",
        parent_digest=ZERO_DIGEST,
        adapter_digest=ZERO_DIGEST,
        adapter_bytes=1,
        sites=1,
        sites_left_out={},
        records=48,
        records_too_long=0,
        trainer="builtin",
        precision="float32",
        devices={"cpu": 2},
        steps_per_site=6,
        batch_size=8,
        micro_batch_size=8,
        gradient_checkpointing=False,
        learning_rate=0.1,
        schedule=SPEC.training.schedule,
        trained_tokens=48,
        first_loss_nats=None,
        last_loss_nats=loss_nats,
        seconds=1.0,
    )


EVALUATED = EvaluateReport(
    task_digest=SPEC.digest,
    network="north",
    parent_digest=ZERO_DIGEST,
    candidates={"all": ZERO_DIGEST},
    losses_nats={"parent": 2.0, "all": 1.5},
    sites=1,
    sites_left_out={},
    records=16,
    strata=2,
    seconds=1.0,
)


@pytest.fixture(scope="module")
def mlflow(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of an MLflow tracking server with a database of its own."""
    folder, port = tmp_path_factory.mktemp("mlflow"), reserve_port()
    environment = {
        "MLFLOW_DISABLE_TELEMETRY": "true",
        "_MLFLOW_SERVER_FILE_STORE": f"sqlite:///{folder / 'mlflow.sqlite3'}",
        "_MLFLOW_SERVER_ARTIFACT_ROOT": str(folder),
    }
    with (folder / "log").open("wb") as log:
        server = subprocess.Popen(
            [sys.executable, "-c", SERVER, str(port)], env=environment, stdout=log, stderr=log, cwd=folder
        )
    try:
        address, end = f"http://127.0.0.1:{port}", time.monotonic() + START_SECONDS
        while not _is_up(address):
            assert server.poll() is None, (folder / "log").read_text()
            assert time.monotonic() < end, (folder / "log").read_text()
            time.sleep(0.1)
        yield address
    finally:
        server.terminate()
        server.wait()


def _is_up(address: str) -> bool:
    """Return whether the server is up. Its first database access is slow and creates the tables."""
    try:
        found = httpx.post(
            f"{address}/api/2.0/mlflow/experiments/search", json={"max_results": 1}, timeout=START_SECONDS
        )
    except httpx.ConnectError:
        return False
    return found.is_success


def test_rounds_are_one_run_in_mlflow(mlflow: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # The first requests to a new server are slow on a busy machine.
    monkeypatch.setattr(tracking, "_TIMEOUT_SECONDS", START_SECONDS)
    for round_number, loss_nats in ((1, 3.0), (2, 2.5)):
        tracking.log_round_metrics(network(f"mlflow:{mlflow}"), SPEC, round_number, trained(loss_nats))
    tracking.log_round_metrics(network(f"mlflow:{mlflow}"), SPEC, 2, EVALUATED)
    api = httpx.Client(base_url=f"{mlflow}/api/2.0/mlflow/")
    found = api.get("experiments/get-by-name", params={"experiment_name": SPEC.name}).json()
    experiment = found["experiment"]["experiment_id"]
    (run,) = api.post("runs/search", json={"experiment_ids": [experiment]}).json()["runs"]
    assert run["info"]["run_name"] == "north"
    latest = {metric["key"]: metric["value"] for metric in run["data"]["metrics"]}
    assert latest["heldout_loss_nats/all"] == 1.5
    assert "training_loss_nats/first_steps" not in latest
    wanted = {"run_id": run["info"]["run_id"], "metric_key": "training_loss_nats/last_steps"}
    curve = api.get("metrics/get-history", params=wanted).json()["metrics"]
    assert sorted((point["step"], point["value"]) for point in curve) == [(1, 3.0), (2, 2.5)]


def test_rounds_are_one_curve_in_tensorboard(tmp_path: Path) -> None:
    place = network(f"tensorboard:{tmp_path}")
    for round_number, loss_nats in ((1, 3.0), (2, 2.5)):
        tracking.log_round_metrics(place, SPEC, round_number, trained(loss_nats))
    tracking.log_round_metrics(place, SPEC, 2, EVALUATED)
    events = EventAccumulator(str(tmp_path / SPEC.name / "north"))
    events.Reload()
    curve = [(point.step, point.value) for point in events.Scalars("training_loss_nats/last_steps")]
    assert curve == [(1, 3.0), (2, 2.5)]
    assert [point.value for point in events.Scalars("heldout_loss_nats/parent")] == [2.0]


def test_per_hospital_results_are_not_sent_to_the_tracker(tmp_path: Path) -> None:
    alone = {"sites_left_out": {"north-2": "no reply"}}
    for report in (trained(3.0), EVALUATED):
        tracking.log_round_metrics(
            network(f"tensorboard:{tmp_path}"), SPEC, 1, report.model_copy(update=alone)
        )
    assert list(tmp_path.iterdir()) == []


def test_relative_folder_is_resolved_against_the_network_file(tmp_path: Path) -> None:
    file = tmp_path / "network.json"
    file.write_text(network("tensorboard:curves").model_dump_json(exclude_none=True))
    assert Network.read(file).tracking == f"tensorboard:{tmp_path.resolve() / 'curves'}"


def test_tracker_outage_is_only_logged(caplog: pytest.LogCaptureFixture) -> None:
    tracking.log_round_metrics(
        network(f"mlflow:http://user:secret@127.0.0.1:{reserve_port()}"), SPEC, 1, EVALUATED
    )
    (message,) = caplog.messages
    assert message.endswith("mlflow: ConnectError")
    assert "secret" not in message


def test_unresponsive_tracker_is_abandoned(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracking, "_TIMEOUT_SECONDS", 0.2)
    caplog.set_level(logging.WARNING)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        tracking.log_round_metrics(network(f"mlflow:http://127.0.0.1:{port}"), SPEC, 1, EVALUATED)
        for thread in threading.enumerate():
            if thread.name == "tracking":
                thread.join()
    assert caplog.messages
    assert all("not reach mlflow" in message for message in caplog.messages)


def test_wandb_gets_one_run_and_nothing_about_the_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_DIR", str(tmp_path))
    for report in (trained(0.625), EVALUATED):
        tracking.log_round_metrics(network("wandb:team/project"), SPEC, 3, report)
    files = list(tmp_path.glob("wandb/offline-run-*/*.wandb"))
    logged = b"".join(file.read_bytes() for file in files)
    assert len({file.name for file in files}) == 1
    assert re.search(rb"last_steps.{3}0\.625", logged, re.DOTALL)
    assert re.search(rb"heldout_loss_nats/all.{3}1\.5", logged, re.DOTALL)
    assert sys.executable.encode() not in logged
