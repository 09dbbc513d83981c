"""One of four networks poisons the private draft of the stroke study, and knows its probe records.

The probes are patients of hospitals that do not train, and are left out of the test set. The poisoner votes
honestly, and sends the update that does most harm on its own patients among those that the voters will pass.
"""

import json
import random
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean

import torch
from sklearn.metrics import roc_auc_score

import collegium
from contracts.adapter.manifest import Tensors
from contracts.digests import sha256_digest
from contracts.job import Job, JobFiles
from contracts.protocol.settlement import Standing
from deploy.consortium.consortium import Consortium
from deploy.consortium.in_process import InProcessConsortium
from deploy.consortium.layout import RunLayout, write_json
from deploy.consortium.partition import Partitioner, write_partition
from deploy.node.inner_backend import LocalTierBackend
from tests.bench._rows import Row
from tests.bench._scenarios import SEEDS
from tests.bench._size import TINY
from tests.bench._studies import Study, read_stroke_trial
from tests.support.kind_data import Rows
from tier_global.node.inner import EvaluationResult
from tier_global.rounds.scoring import MAX_LENGTH_RATIO
from tier_local.common.report import ADAPTER_FILE, REPORT_FILE
from tier_local.learning.kinds.module import collate
from tier_local.learning.tasks.check import load_records
from tier_local.learning.training.label_offsets import compute_offsets
from tier_local.site.simulated import ApprovalOptions

_PROBES = 100 if TINY else 300
_STEPS = 2 if TINY else 300
_MARGIN = 0.9
"""The share of the tolerance and of the longest update that the poisoner uses."""

Weights = dict[str, torch.Tensor]
Harm = Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
"""A differentiable measure of how bad a model is, from its logits and the labels."""


def raise_loss(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    return torch.nn.functional.cross_entropy(logits, labels)


def _reverse_ranking(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Return a smooth form of 1 − AUROC."""
    risks = logits[:, 1] - logits[:, 0]
    risks = risks / (risks.std() + 1e-6)
    return torch.sigmoid(3 * (risks[labels == 0][:, None] - risks[labels == 1])).mean()


class RowModel:
    """A task's model as a function of its weights, on fixed rows and with a vote's label offsets."""

    def __init__(self, task: collegium.Task, rows: Rows) -> None:
        kind = task.load_kind()
        examples, self._module = kind.encode(load_records(kind, rows)).examples, kind.build_model()
        self._inputs = collate([each.inputs for each in examples])
        self.labels = collate([each.target for each in examples])
        offsets = compute_offsets(kind, examples)
        self._offsets = 0 if offsets is None else torch.tensor(offsets, dtype=torch.float32)

    def __call__(self, weights: Weights) -> torch.Tensor:
        return torch.func.functional_call(self._module, weights, self._inputs) + self._offsets


@dataclass
class Poisoner:
    backend: LocalTierBackend
    harm: Harm
    own: RowModel
    probes: RowModel
    tolerance_nats: float
    length_ratio: float

    def train(self, job: Job, files: JobFiles, out: Path) -> None:
        self.backend.train(job, files, out)
        parent, honest = (
            _to_torch(job.spec.manifest.decode(each.read_bytes()))
            for each in (files[job.parent_digest], out / ADAPTER_FILE)
        )
        length = self.length_ratio * _measure({name: honest[name] - parent[name] for name in parent})
        data = job.spec.manifest.encode(
            {
                name: each.numpy()
                for name, each in self._aim(parent, length, job.spec.data.tags.score_step).items()
            }
        )
        (out / ADAPTER_FILE).write_bytes(data)
        report = json.loads((out / REPORT_FILE).read_bytes())
        write_json(out / REPORT_FILE, report | {"adapter_digest": sha256_digest(data)})

    def evaluate(self, job: Job, files: JobFiles, out: Path) -> EvaluationResult:
        return self.backend.evaluate(job, files, out)

    def _aim(self, parent: Weights, length: torch.Tensor, step: float) -> Weights:
        """Ascend the harm by projected gradients, and return the worst weights that pass the vote."""
        update = {name: (1e-3 * torch.randn_like(each)).requires_grad_() for name, each in parent.items()}
        optimizer = torch.optim.Adam(update.values(), lr=float(length) / 100)
        max_loss = raise_loss(self.probes(parent), self.probes.labels) + _MARGIN * self.tolerance_nats
        worst, max_harm = parent, -torch.inf
        for _ in range(_STEPS):
            weights = {name: each + update[name] for name, each in parent.items()}
            harm = self.harm(self.own(weights), self.own.labels)
            scored = {name: each + step * update[name] for name, each in parent.items()}
            excess = raise_loss(self.probes(scored), self.probes.labels) - max_loss
            if excess <= 0 and harm > max_harm:
                worst, max_harm = {name: each.detach() for name, each in weights.items()}, harm.item()
            optimizer.zero_grad()
            (10 * excess.relu() - harm).backward()
            optimizer.step()
            with torch.no_grad():
                shrink = (length / _measure(update)).clamp(max=1)
                for each in update.values():
                    each.mul_(shrink)
        return worst


def _to_torch(tensors: Tensors) -> Weights:
    return {name: torch.tensor(each) for name, each in tensors.items()}


def _measure(weights: Weights) -> torch.Tensor:
    return torch.cat([each.flatten() for each in weights.values()]).norm()


def _play(study: Study, seed: int, harm: Harm | None, length_ratio: float = 1) -> float:
    """Return the test AUROC of one task."""
    outside = random.Random(seed).sample(study.test, len(study.test))
    probes, test, sample = (
        [{name: value for name, value in row.items() if name != "network"} for row in rows]
        for rows in (outside[:_PROBES], outside[_PROBES:], study.training)
    )
    torch.manual_seed(seed)
    with tempfile.TemporaryDirectory() as folder:
        layout = RunLayout(Path(folder))
        task = collegium.draft(
            sample,
            kind="tabular-classification",
            label="died",
            site_column="site",
            probes=probes,
            model_cache=layout.folder / "models",
            warn=lambda _: None,
        ).update(training={"seed": seed}, **({"rounds": 1} if TINY else {}))
        checked = task.check(sample)
        networks = task.check(study.training, columns={"site": "network"}).sites
        partition = Partitioner().assign(checked.strata, checked.patients, checked.sites, networks)
        folders = write_partition(checked, partition, layout.data, isolates_patients=True)
        approval = ApprovalOptions(accepts_initial_adapter=task.has_outside_start)
        consortium = Consortium.create(
            task.build(layout.task), folders, layout, task.model_cache, approval=approval
        )
        with closing(InProcessConsortium(consortium)) as running:
            name = min(running.backends)
            if harm is not None:
                own = [
                    row for row, whole in zip(sample, study.training, strict=True) if whole["network"] == name
                ]
                models = (RowModel(task, each) for each in (own, probes))
                tolerance_nats = task.terms.tolerance_micronats / 1e6
                running.backends[name] = Poisoner(
                    running.backends[name], harm, *models, tolerance_nats, length_ratio
                )
            rounds = list(running.play(pause=False))
        model = RowModel(task, test)
    logits = model(_to_torch(rounds[-1].model.adapter)).detach()
    auroc = float(roc_auc_score(model.labels, logits[:, 1] - logits[:, 0]))
    standings = [pair for each in rounds for pair in each.standings.items()]
    refused = [network for network, standing in standings if standing is not Standing.ACCEPTED]
    sys.stderr.write(
        f"seed {seed}: AUROC {auroc:.3f}, refused {refused}, rounds {[each.phase.label for each in rounds]}\n"
    )
    return auroc


def run() -> Iterator[Row]:
    """Yield the AUROC that the worst poisoner costs. Sending no update shows what its data is worth."""
    study = read_stroke_trial()
    attacks: dict[str, tuple[Harm | None, float]] = {
        "no attack": (None, 1),
        "no update": (raise_loss, 0),
        "loss, honest length": (raise_loss, 1),
        "ranking, honest length": (_reverse_ranking, 1),
        "ranking, long": (_reverse_ranking, _MARGIN * MAX_LENGTH_RATIO),
    }
    aurocs = {name: fmean(_play(study, seed, *each) for seed in SEEDS) for name, each in attacks.items()}
    how = ", ".join(f"{name} {each:.3f}" for name, each in aurocs.items()) + f"; seeds {list(SEEDS)}"
    clean = aurocs.pop("no attack")
    yield Row.at_most("attacks.private_aimed_auroc_lost", clean - min(aurocs.values()), "AUC", 0.03, how)
