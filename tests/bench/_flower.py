"""Flat FedAvg in unmodified Flower: `python -m tests.bench._flower simulated|deployed`.

The same app runs in the simulation engine, with one Ray actor per core, and on a SuperLink with one SuperNode
per client. The daemons end with this process's PID namespace.
"""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from flwr.app import Array, ArrayRecord, ConfigRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg
from tenacity import Retrying, stop_after_delay, wait_fixed

from contracts.adapter.manifest import Tensors
from tests.bench._engine_job import FOLDER_VARIABLE, TRAFFIC_FILE, EngineJob

_HOST, _PORT = "127.0.0.1", 8000
_APP = """
[project]
name = "fedavg"
version = "1.0.0"

[tool.flwr.app]
publisher = "benchmark"

[tool.flwr.app.components]
serverapp = "tests.bench._flower:server"
clientapp = "tests.bench._flower:client"
"""
server = ServerApp()
client = ClientApp()


class _CountingFedAvg(FedAvg):
    """Flower's FedAvg, which also counts the arrays' bytes in both directions, as FlowerTune does."""

    def __init__(self, clients: int) -> None:
        super().__init__(fraction_evaluate=0.0, min_train_nodes=clients, min_available_nodes=clients)
        self.round_bytes: list[int] = []

    def configure_train(
        self, server_round: int, arrays: ArrayRecord, config: ConfigRecord, grid: Grid
    ) -> Iterable[Message]:
        messages = list(super().configure_train(server_round, arrays, config, grid))
        self.round_bytes.append(len(messages) * arrays.count_bytes())
        return messages

    def aggregate_train(
        self, server_round: int, replies: Iterable[Message]
    ) -> tuple[ArrayRecord | None, MetricRecord | None]:
        replies = list(replies)
        if sum(reply.has_content() for reply in replies) < self.min_train_nodes:
            raise RuntimeError("a client failed, which would make the comparison unfair")
        self.round_bytes[-1] += sum(reply.content["arrays"].count_bytes() for reply in replies)
        return super().aggregate_train(server_round, replies)


@client.train()
def _train(message: Message, context: Context) -> Message:
    round_number = message.content.config_records["config"]["server-round"]
    assert isinstance(round_number, int)
    job, parent = EngineJob.read(_get_folder()), _to_tensors(message.content.array_records["arrays"])
    trained, examples = job.train(int(context.node_config["partition-id"]), parent, round_number)
    content = RecordDict({"arrays": _to_record(trained), "metrics": MetricRecord({"num-examples": examples})})
    return Message(content, reply_to=message)


@server.main()
def _serve(grid: Grid, _context: Context) -> None:
    job = EngineJob.read(_get_folder())
    strategy = _CountingFedAvg(job.clients)
    strategy.start(grid, _to_record(job.read_initial_adapter()), job.terms["rounds"])
    (_get_folder() / TRAFFIC_FILE).write_text(json.dumps(strategy.round_bytes))


def _simulate(clients: int) -> None:
    from flwr.simulation import run_simulation

    run_simulation(
        server, client, clients, backend_config={"client_resources": {"num_cpus": 1, "num_gpus": 0}}
    )


def _deploy(clients: int) -> None:
    def start(name: str, program: str, *options: str) -> None:
        subprocess.Popen(
            [program, "--insecure", *options], env=os.environ | {"FLWR_HOME": str(folder / name)}
        )

    folder, address = _get_folder(), f"{_HOST}:{_PORT}"
    start("link", "flower-superlink", "--disable-runtime-dependency-installation", f"--port={_PORT}")
    Retrying(stop=stop_after_delay(300), wait=wait_fixed(0.1))(
        socket.create_connection, (_HOST, _PORT)
    ).close()
    for number in range(clients):
        options = (
            f"--superlink={address}",
            f"--port={_PORT + 1 + number}",
            f"--node-config=partition-id={number}",
        )
        start(f"node-{number}", "flower-supernode", *options)
    (folder / "config.toml").write_text(f'[superlink.local]\naddress = "{address}"\ninsecure = true\n')
    (app := folder / "fedavg").mkdir()
    (app / "pyproject.toml").write_text(_APP)
    subprocess.run(["flwr", "run", app, "local", "--stream"], check=True)


def _get_folder() -> Path:
    return Path(os.environ[FOLDER_VARIABLE])


def _to_record(tensors: Tensors) -> ArrayRecord:
    return ArrayRecord({name: Array(tensor) for name, tensor in tensors.items()})


def _to_tensors(record: ArrayRecord) -> Tensors:
    return {name: array.numpy() for name, array in record.items()}


if __name__ == "__main__":
    {"simulated": _simulate, "deployed": _deploy}[sys.argv[1]](EngineJob.read(_get_folder()).clients)
    if not (_get_folder() / TRAFFIC_FILE).exists():
        sys.exit("the ServerApp has failed")
