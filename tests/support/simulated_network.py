"""A network in the `simulator` environment, whose hospitals have policies."""

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from contracts.adapter.manifest import Tensors
from contracts.validation.statistics import NetworkValidation
from tests.support.kind_data import Rows, write_rows
from tests.support.local_policies import Hospital
from tier_local.common.errors import JobFailedError
from tier_local.common.network import Network
from tier_local.common.report import EvaluateReport
from tier_local.learning.plugins.store import install_plugin
from tier_local.learning.tasks.task import Task
from tier_local.messages import Meta, Precheck, Request, decode_request, encode_failure, encode_request
from tier_local.runners import commands, in_process
from tier_local.server.sums import MaskedSum, WeightedTerms
from tier_local.site.handlers import handle_request
from tier_local.site.policy.egress import EgressEvent, read_rows
from tier_local.site.settings import SiteFile

TABLE: dict[str, Any] = {
    "schema": "collegium.task/4",
    "name": "table",
    "base_model": {"source": {"kind": "none"}},
    "adapter": {"method": "full"},
    "data": {
        "kind": "tabular-classification",
        "inputs": ["age"],
        "target": "label",
        "labels": ["no", "yes"],
        "options": {"features": {"age": {"mean": 60, "std": 15}}, "hidden_sizes": []},
    },
    "training": {"steps": 10, "batch_size": 16, "learning_rate": 0.1, "seed": 1},
    "aggregation": {"rule": "mean"},
}
Change = Callable[[str, Request, Any], dict[str, Any] | None]
"""Takes a site, its request and the transport; returns changes to the request, or None to drop out."""


def intercept_requests(monkeypatch: pytest.MonkeyPatch, change: Change) -> None:
    """Pass every request but the precheck through `change`, as a malicious server or a bad link would."""

    def deliver(site: SiteFile, task: Meta, transport: Any, *rest: Any) -> Meta:
        request = decode_request(task)
        if (update := {} if isinstance(request, Precheck) else change(site.site, request, transport)) is None:
            return encode_failure(JobFailedError("killed"))
        return handle_request(site, encode_request(request.model_copy(update=update)), transport, *rest)

    monkeypatch.setattr(in_process, "handle_request", deliver)


def record_sums(monkeypatch: pytest.MonkeyPatch) -> list[Tensors]:
    """Return a list that receives every masked sum of updates that a server opens."""
    collect, sums = MaskedSum.collect_updates, list[Tensors]()

    def record(*arguments: Any) -> WeightedTerms:
        sums.extend((terms := collect(*arguments)).tensors)
        return terms

    monkeypatch.setattr(MaskedSum, "collect_updates", record)
    return sums


class SimulatedNetwork:
    """One hospital for each list of rows, which it both trains and votes on. Each approves `wheel`."""

    def __init__(
        self,
        folder: Path,
        rows: Sequence[Rows],
        draft: dict[str, Any] = TABLE,
        wheel: bytes | None = None,
        **training: Any,
    ) -> None:
        self.folder, self.file, cache = folder, folder / "network.json", folder / "models"
        self.plugin = wheel and install_plugin(wheel, cache)
        self.hospitals = {
            f"hospital-{number}": Hospital(folder / f"h{number}") for number in range(1, len(rows) + 1)
        }
        for hospital, own in zip(self.hospitals.values(), rows, strict=True):
            for file in ("train.jsonl", "heldout.jsonl"):
                write_rows(
                    hospital.folder / "records" / file,
                    (row if row.keys() & {"messages", "fields"} else {"fields": row} for row in own),
                )
        draft = draft | {
            "plugin": self.plugin and self.plugin.wheel.digest,
            "training": draft["training"] | training,
        }
        (folder / "draft.json").write_text(json.dumps(draft))
        self.spec = Task.load(folder / "draft.json", cache).build(folder).spec
        self.spec_file, self.initial = folder / "task.json", folder / "adapter.safetensors"
        self.trained = folder / "out" / "adapter.safetensors"
        self.permit()
        self.configure()

    def configure(self, names: Sequence[str] = (), **settings: Any) -> None:
        sites = [
            {
                "name": name,
                "data_folder": each.folder / "records",
                "policy_file": each.policy_file,
                "state_folder": each.state,
            }
            for name, each in self.hospitals.items()
            if name in (names or self.hospitals)
        ]
        self.file.write_text(
            json.dumps({"name": "aurora", "sites": sites, "model_cache": "models", **settings}, default=str)
        )

    def permit(self, *names: str, **changes: Any) -> None:
        """Rewrite the policies of some hospitals, or of all."""
        plugins = [self.plugin.wheel.digest] if self.plugin else []
        for name in names or self.hospitals:
            self.hospitals[name].spec = self.spec
            self.hospitals[name].permit(**{"site": name, "plugins": plugins} | changes)

    def evaluate(self, round_number: int = 1, **candidates: Path) -> EvaluateReport:
        job = commands.describe_job(
            "evaluate", self.spec, self.initial, candidates, round_number=round_number
        )
        return commands.evaluate(Network.read(self.file), *job, self.trained.parent)

    def validate(self, model: Path) -> NetworkValidation:
        return commands.validate_adapter(Network.read(self.file), self.spec, model, self.trained.parent)

    def train(self, round_number: int = 1, **fields: Any) -> Tensors:
        job = commands.describe_job("train", self.spec, self.initial, round_number=round_number, **fields)
        self.report = commands.train(Network.read(self.file), *job, self.trained.parent)
        return self.spec.manifest.decode(self.trained.read_bytes())

    def measure_loss_ratio(self) -> float:
        """Return the trained adapter's held-out loss, relative to the initial one's."""
        losses = self.evaluate(trained=self.trained).losses_nats
        return losses["trained"] / losses["parent"]

    def list_egress(self, name: str, kind: str) -> list[EgressEvent]:
        entries = (row.entry for row in read_rows(self.hospitals[name].state))
        return [each for each in entries if isinstance(each, EgressEvent) and each.payloads[0].kind == kind]

    def read_log(self, name: str = "hospital-1") -> str:
        return (self.hospitals[name].state / "site.log").read_text()
