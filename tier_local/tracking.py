"""Curves that people expect: a network's own figures in MLflow or TensorBoard, round by round.

What goes there is what the network's reports say, so no figure of a single hospital. A tracker that is down
or slow costs a round a minute at most and never its result.

MLflow is spoken to by its REST API (2.0), four calls a report: its client takes seconds to import, and tells
its makers that it is used.
"""

import logging
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import httpx

from contracts.net.client import open_client
from contracts.task import TaskSpec
from tier_local.network import Network
from tier_local.report import EvaluateReport, TrainReport

_MOST_SECONDS = 10.0
_TENSORBOARD_TIMEOUT_S = 60.0
"""Includes importing tensorboardX, which imports torch: 3 s on an idle machine, far more on a busy one."""
_REFUSED = (httpx.HTTPError, httpx.InvalidURL, ImportError, KeyError, OSError, TypeError, ValueError)
_TASK_TAG = "collegium.task"

_log = logging.getLogger(__name__)


def track(network: Network, spec: TaskSpec, round_number: int, report: TrainReport | EvaluateReport) -> None:
    """Send the report's figures to where the network's file says, if anywhere; what fails is only logged.

    Where only one of several hospitals answered, they are that hospital's, and go nowhere.
    """
    if network.tracking is None or (report.sites == 1 and report.sites_left_out):
        return
    kind, _, place = network.tracking.partition(":")
    send = _to_mlflow if kind == "mlflow" else _to_tensorboard
    timeout_s = _MOST_SECONDS if kind == "mlflow" else _TENSORBOARD_TIMEOUT_S
    figures = _figures(report)

    def work() -> None:
        try:
            send(place, network.name, spec, round_number, figures)
        except _REFUSED as error:
            # Without the address, which may hold a password.
            _log.warning("the round's figures did not reach %s: %s", kind, type(error).__name__)

    # A thread of its own, since neither a server's slow answer nor a hanging disk has another bound.
    thread = threading.Thread(target=work, name="tracking", daemon=True)
    thread.start()
    thread.join(timeout_s)
    if thread.is_alive():
        _log.warning("the round's figures did not reach %s within %.0f s", kind, timeout_s)


def _figures(report: TrainReport | EvaluateReport) -> dict[str, float]:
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
    return {name: figure for name, figure in found.items() if figure is not None}


def _to_tensorboard(
    folder: str, network: str, spec: TaskSpec, round_number: int, figures: Mapping[str, float]
) -> None:
    from tensorboardX import SummaryWriter

    # TensorBoard reads files by name; their own names have the second only, and two reports may come in one.
    suffix = f".{time.time_ns()}"
    with SummaryWriter(str(Path(folder) / spec.name / network), filename_suffix=suffix) as writer:
        for name, figure in figures.items():
            writer.add_scalar(name, figure, round_number)


def _to_mlflow(
    url: str, network: str, spec: TaskSpec, round_number: int, figures: Mapping[str, float]
) -> None:
    """The task is an experiment, and the network's part in it one run, whichever process sends."""
    now_unix_ms = int(time.time() * 1000)
    api = f"{url.rstrip('/')}/api/2.0/mlflow/"
    with open_client(api, timeout_s=_MOST_SECONDS / 2) as client:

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
            {"key": name, "value": figure, "timestamp": now_unix_ms, "step": round_number}
            for name, figure in figures.items()
        ]
        post("runs/log-batch", run_id=run["info"]["run_id"], metrics=metrics)


def _quoted(text: str) -> str:
    """As MLflow's filters want it, which know no escape."""
    return f'"{text}"' if "'" in text else f"'{text}'"
