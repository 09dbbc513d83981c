"""Experiment tracking: logs a network's per-round metrics to MLflow, TensorBoard or Weights & Biases.

Only network-level metrics are logged, never those of a single hospital. A slow or unavailable tracker delays
a round by a minute at most, and never fails it.

MLflow is called through its REST API (2.0), because its client takes seconds to import and sends telemetry.
"""

import logging
import os
import tempfile
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import httpx

from collegium.common.http.client import open_client
from contracts.digests import sha256_digest
from contracts.task import TaskSpec
from tier_local.common.network import Network
from tier_local.common.report import EvaluateReport, TrainReport

_TIMEOUT_SECONDS = 10.0
_LIBRARY_TIMEOUT_S = 60.0
"""Includes importing the tracker's library: 3 s on an idle machine, far more on a busy one."""
_TRACKER_ERRORS = (httpx.HTTPError, httpx.InvalidURL, ImportError, KeyError, OSError, TypeError, ValueError)
_TASK_TAG = "collegium.task"

_log = logging.getLogger(__name__)


def log_round_metrics(
    network: Network, spec: TaskSpec, round_number: int, report: TrainReport | EvaluateReport
) -> None:
    """Send a report's metrics to the network's tracker, if it has one. Failures are only logged.

    Nothing is sent if only one of several hospitals replied, because the metrics would be that hospital's.

    Args:
        network: The network's settings, whose `tracking` names the tracker.
        spec: The task; its name becomes the experiment's.
        round_number: The step at which the metrics are plotted.
        report: The round's report.
    """
    # A hospital that was not ready is not asked, and so is not among those left out.
    has_others = bool(report.sites_left_out) or len(network.training_sites) > 1
    if network.tracking is None or (report.sites == 1 and has_others):
        return
    kind, _, target = network.tracking.partition(":")
    send = {"mlflow": _to_mlflow, "tensorboard": _to_tensorboard, "wandb": _to_wandb}[kind]
    timeout_s = _TIMEOUT_SECONDS if kind == "mlflow" else _LIBRARY_TIMEOUT_S
    values = _collect_metrics(report)

    def work() -> None:
        try:
            send(target, network.name, spec, round_number, values)
        except _TRACKER_ERRORS as error:
            # Do not log the URL, which may contain a password.
            _log.warning("the round's metrics did not reach %s: %s", kind, type(error).__name__)

    # Use a thread, because nothing else can time out a slow server or a hanging disk.
    thread = threading.Thread(target=work, name="tracking", daemon=True)
    thread.start()
    thread.join(timeout_s)
    if thread.is_alive():
        _log.warning("the round's metrics did not reach %s within %.0f s", kind, timeout_s)


def _collect_metrics(report: TrainReport | EvaluateReport) -> dict[str, float]:
    found: dict[str, float | None]
    if isinstance(report, TrainReport):
        found = {
            "training_loss_nats/first_steps": report.first_loss_nats,
            "training_loss_nats/last_steps": report.last_loss_nats,
            "training/records": report.records,
            "training/sites": report.sites,
            "training/seconds": report.seconds,
        }
    else:
        found = {f"heldout_loss_nats/{name}": loss for name, loss in report.losses_nats.items()}
    return {name: number for name, number in found.items() if number is not None}


def _to_tensorboard(
    folder: str, network: str, spec: TaskSpec, round_number: int, values: Mapping[str, float]
) -> None:
    from tensorboardX import SummaryWriter

    # TensorBoard orders files by name, and default names have only one-second resolution.
    suffix = f".{time.time_ns()}"
    with SummaryWriter(str(Path(folder) / spec.name / network), filename_suffix=suffix) as writer:
        for name, number in values.items():
            writer.add_scalar(name, number, round_number)


def _to_wandb(
    target: str, network: str, spec: TaskSpec, round_number: int, values: Mapping[str, float]
) -> None:
    """Log to one run per task and network. `WANDB_*` variables give the server, the key and the mode."""
    os.environ["WANDB_ERROR_REPORTING"] = "false"
    # The node's sandbox does not include the home folder.
    os.environ.setdefault("WANDB_CACHE_DIR", tempfile.gettempdir())
    import wandb

    # By default, it would also upload the console's output, and facts about the machine and its packages.
    settings = wandb.Settings(
        console="off",
        silent=True,
        host=network,
        disable_git=True,
        save_code=False,
        x_disable_meta=True,
        x_disable_stats=True,
        x_save_requirements=False,
        init_timeout=_LIBRARY_TIMEOUT_S / 2,
    )
    entity, _, project = target.rpartition("/")
    run_id = sha256_digest(f"{spec.digest} {network}".encode())[2:34]
    with tempfile.TemporaryDirectory() as scratch:
        try:
            with wandb.init(
                entity=entity or None,
                project=project,
                group=spec.name,
                name=network,
                id=run_id,
                resume="allow",
                dir=os.environ.get("WANDB_DIR", scratch),
                settings=settings,
            ) as run:
                # A resumed run drops a repeated `step`, and a round logs its training and its vote.
                run.define_metric("*", step_metric="round")
                run.log({"round": round_number, **values})
        except wandb.Error as error:
            raise ConnectionError from error
        finally:
            wandb.teardown()


def _to_mlflow(
    url: str, network: str, spec: TaskSpec, round_number: int, values: Mapping[str, float]
) -> None:
    """Log to one MLflow experiment per task and one run per network, creating them if needed."""
    now_unix_ms = int(time.time() * 1000)
    api = f"{url.rstrip('/')}/api/2.0/mlflow/"
    with open_client(api, timeout_s=_TIMEOUT_SECONDS / 2) as client:

        def post(path: str, **fields: Any) -> Any:
            return client.post(path, json=fields).raise_for_status().json()

        found = client.get("experiments/get-by-name", params={"experiment_name": spec.name})
        if found.status_code == httpx.codes.NOT_FOUND:
            experiment = post("experiments/create", name=spec.name)["experiment_id"]
        else:
            experiment = found.raise_for_status().json()["experiment"]["experiment_id"]
        tags = {_TASK_TAG: spec.digest, "collegium.network": network}
        wanted = " and ".join(f"tags.`{name}` = {_quoted(value)}" for name, value in tags.items())
        runs = post("runs/search", experiment_ids=[experiment], filter=wanted, max_results=1).get("runs")
        run = (
            runs[0]
            if runs
            else post(
                "runs/create",
                experiment_id=experiment,
                run_name=network,
                start_time=now_unix_ms,
                tags=[{"key": name, "value": value} for name, value in tags.items()],
            )["run"]
        )
        metrics = [
            {"key": name, "value": number, "timestamp": now_unix_ms, "step": round_number}
            for name, number in values.items()
        ]
        post("runs/log-batch", run_id=run["info"]["run_id"], metrics=metrics)


def _quoted(text: str) -> str:
    """Quote a string for an MLflow filter, which has no escape syntax."""
    return f'"{text}"' if "'" in text else f"'{text}'"
