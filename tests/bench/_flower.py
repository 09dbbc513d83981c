"""Flat FedAvg in Flower's simulation engine, with one Ray actor per core."""

import json
import sys
from collections.abc import Iterable
from pathlib import Path

from flwr.app import Array, ArrayRecord, ConfigRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import Grid, ServerApp
from flwr.serverapp.strategy import FedAvg
from flwr.simulation import run_simulation

from contracts.adapter.manifest import Tensors
from tests.bench._engine_job import RESULT_FILE, TRAFFIC_FILE, EngineJob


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


def main(work: Path) -> None:
    """Run the job in the work folder, and write the final adapter and the traffic there."""
    job, server, client = EngineJob.read(work), ServerApp(), ClientApp()

    @client.train()
    def train(message: Message, context: Context) -> Message:
        round_number = message.content.config_records["config"]["server-round"]
        assert isinstance(round_number, int)
        parent = _to_tensors(message.content.array_records["arrays"])
        trained, examples = job.train(int(context.node_config["partition-id"]), parent, round_number)
        content = RecordDict(
            {"arrays": _to_record(trained), "metrics": MetricRecord({"num-examples": examples})}
        )
        return Message(content, reply_to=message)

    @server.main()
    def serve(grid: Grid, _context: Context) -> None:
        strategy = _CountingFedAvg(job.clients)
        result = strategy.start(grid, _to_record(job.read_initial_adapter()), job.terms["rounds"])
        (work / RESULT_FILE).write_bytes(job.spec.manifest.encode(_to_tensors(result.arrays)))
        (work / TRAFFIC_FILE).write_text(json.dumps(strategy.round_bytes))

    run_simulation(
        server, client, job.clients, backend_config={"client_resources": {"num_cpus": 1, "num_gpus": 0}}
    )


def _to_record(tensors: Tensors) -> ArrayRecord:
    return ArrayRecord({name: Array(tensor) for name, tensor in tensors.items()})


def _to_tensors(record: ArrayRecord) -> Tensors:
    return {name: array.numpy() for name, array in record.items()}


if __name__ == "__main__":
    main(Path(sys.argv[1]))
