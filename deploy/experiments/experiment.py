"""One task on one partitioned data set: federated training, its baselines, and their evaluation.

Shapes: N test examples.
"""

import hashlib
import json
import math
import tomllib
from collections.abc import Collection, Mapping, Sequence
from itertools import chain, pairwise
from pathlib import Path
from typing import Any

import numpy as np

from collegium.cli.output import print_status, progress_bars
from contracts.adapter.manifest import Tensors
from contracts.protocol.phase import Phase
from contracts.protocol.terms import Terms
from contracts.task.data import Data, ModuleData
from contracts.task.parent import read_parent
from contracts.task.training import StepRange
from deploy.consortium.layout import RunLayout, write_json
from deploy.experiments.command import Options
from deploy.experiments.datasets import GROUP, Row, partition_iid, sample, split
from deploy.experiments.results import CENTRAL, FEDERATED, UNTRAINED, Comparison
from deploy.experiments.traffic import RoundRoles
from deploy.simulation.consortium import simulate_rounds
from deploy.simulation.data import check_records, find_hospitals
from tier_local.data.records import HELDOUT_FILE, TRAINING_FILE, read_records
from tier_local.errors import InvalidInputError
from tier_local.evaluation.evaluator import Evaluator
from tier_local.files import mmap_copy
from tier_local.kinds import load_kind
from tier_local.models import model_cache
from tier_local.plugins.authoring import build_wheel
from tier_local.plugins.store import install_plugin
from tier_local.report import ADAPTER_FILE
from tier_local.runners.in_process import InProcessNetwork
from tier_local.site.cache import SiteCache
from tier_local.tasks.task import Task
from tier_local.training.learner import Learner
from tier_local.training.task_model import AnyExample

_HELDOUT_SHARE = 0.15
_MAX_CHECKPOINTS = 5
_SMALL_STEPS = 6


class Experiment:
    """A task, set up for networks whose records are given. Downloads the base model if needed.

    Each site holds out 15% of its groups, for votes and for the baselines' choice of a checkpoint.

    Args:
        task_file: The task's draft, in TOML. Its learning rate schedule sets the number of rounds.
        networks: Each network's rows, by name.
        options: The user's choices.
        sites: The number of sites among which each network's rows are divided.
        terms: Overrides of the task's terms, such as `proposers`.
        plugin_project: The source of the task's plugin, which is built and installed.

    Attributes:
        models: The adapters to compare, by name. The `train` methods add to it.
        rounds: Who did what in each simulated round.
        layout: The paths of the task, the sites' records and the trained adapter.

    Raises:
        InvalidInputError: The task is invalid, or the rows do not fit it or are too few.
    """

    def __init__(
        self,
        task_file: Path,
        networks: Mapping[str, Sequence[Row]],
        options: Options,
        *,
        sites: int = 1,
        terms: Mapping[str, int] | None = None,
        plugin_project: Path | None = None,
    ) -> None:
        document, plugin = tomllib.loads(task_file.read_text()), None
        if plugin_project is not None:
            wheel = build_wheel(plugin_project, options.out)
            plugin = install_plugin(wheel.read_bytes(), options.model_cache, print_status)
            document["plugin"] = plugin.wheel.digest
        draft = Task(document).spec
        self.options, self.layout = options, RunLayout(options.out / draft.name)
        _write_sites(self.layout.data, networks, sites, draft.data)
        found = find_hospitals(self.layout.data)
        self.folders = {name: found[name] for name in networks}
        check_records(self.folders, draft.data)
        options.model_cache.mkdir(parents=True, exist_ok=True)
        if draft.base_model.source.kind != "none":
            model_cache.add(draft.base_model.source, options.model_cache)
        if draft.training.schedule.rounds is None:
            raise InvalidInputError(f"{task_file}: an experiment needs training.schedule.rounds")
        rounds = document["training"]["schedule"]["rounds"] = options.rounds or draft.training.schedule.rounds
        if options.small:
            document["training"]["steps"] = min(draft.training.steps, _SMALL_STEPS)
        self.draft_file = self.layout.folder / "draft.json"
        write_json(self.draft_file, document)
        spec = self.spec = Task.load(self.draft_file, options.model_cache).build(self.layout.task).spec
        self.terms = Terms.parse({**spec.default_terms, "rounds": rounds, **(terms or {})})
        self._initial = read_parent(
            spec, spec.initial_adapter_digest, mmap_copy(self.layout.task / ADAPTER_FILE)
        )
        self._kind = load_kind(spec.data, model_cache.find(spec.base_model, options.model_cache), plugin)
        self._learner = Learner(self._kind, spec, options.threads)
        self.models: dict[str, Tensors | None] = {UNTRAINED: None}
        self.rounds: list[RoundRoles] = []

    def train_federated(self) -> None:
        """Train, vote and aggregate as `collegium simulate` does, and save the result."""
        spec, options = self.spec, self.options
        cache = SiteCache(spec.digest, self._kind, self._learner)
        with progress_bars() as update:
            networks = {
                name: InProcessNetwork(spec, sites, options.model_cache, options.threads, cache, update)
                for name, sites in self.folders.items()
            }
            for result in simulate_rounds(spec, self.terms, self._initial, networks):
                print_status(f"{spec.name}: {result}")
                accepted = result.accepted if result.phase is Phase.FINAL else []
                self.rounds.append(RoundRoles(result.standings, result.losses_after_nats, accepted))
        (self.layout.folder / ADAPTER_FILE).write_bytes(result.model.data)
        self.models[FEDERATED] = result.model.adapter

    def train_baselines(self, alone: Collection[str] | None = None) -> None:
        """Train on each network's records alone, and on all records centrally, with the built-in trainer.

        A network alone takes as many steps as its sites would if it proposed in every round. Central training
        takes as many as all proposers together. Each keeps its checkpoint with the lowest held-out loss.

        Args:
            alone: The networks to train alone. Default: all.
        """
        for name in self.folders if alone is None else alone:
            self._train_pooled(f"{name} alone", list(self.folders[name].values()), share=1)
        folders = [folder for sites in self.folders.values() for folder in sites.values()]
        self._train_pooled(CENTRAL, folders, share=min(1, self.terms.proposers / len(self.folders)))

    def compare(self, title: str, rows: Sequence[Row], metric: str, data: Data | None = None) -> Comparison:
        """Evaluate all models on a test set. The intervals come from resampling its groups.

        Args:
            title: Names the test set and the metric.
            rows: The test set.
            metric: One of the kind's metrics. A causal language model has `loss_nats` and `accuracy`.
            data: How the rows become examples, if not as in training.
        """
        kind = self._kind if data is None else load_kind(data, self._kind.model_folder)
        _write_records(self.layout.test_records, rows, kind.data)
        adapters = {name: each for name, each in self.models.items() if each is not None}
        found = Evaluator(self.spec, kind, read_records(self.layout.test_records, kind.data)).evaluate(
            adapters, FEDERATED
        )
        scores = dict(zip(self.models, (each[metric] for each in found.models.values()), strict=True))
        differences = {name: each.difference for name, each in scores.items() if each.difference}
        return Comparison(
            title,
            found.records,
            scores,
            differences,
            found.majority_baseline if metric == "accuracy" else None,
        )

    def _train_pooled(self, name: str, folders: Sequence[Path], share: float) -> None:
        data, rounds = self.spec.data, self.terms.rounds
        by_site = [self._encode(folder / TRAINING_FILE) for folder in folders]
        examples = list(chain(*by_site))
        heldout = [each for folder in folders for each in self._encode(folder / HELDOUT_FILE)]
        voters = min(len(folders), self.terms.voters)
        heldout = sample(heldout, voters * (data.max_vote_examples or len(heldout)))
        round_steps = round(share * sum(self.spec.training.count_steps(len(each)) for each in by_site))
        ends = np.linspace(0, rounds * round_steps, min(rounds, _MAX_CHECKPOINTS) + 1, dtype=int).tolist()
        adapter, lowest_nats = self._initial.adapter, math.inf
        with progress_bars() as update:
            for start, stop in pairwise(ends):
                # Steps beyond the first round's continue the schedule and the order of batches.
                steps = StepRange(start, stop, round_steps)
                adapter = self._learner.train(
                    adapter, examples, name, 1, lambda done, _: update(name, done, ends[-1]), steps
                ).tensors
                sums = self._learner.evaluate({name: adapter}, heldout, lambda *_: None)[name]
                loss_nats = sums.loss_nats(1, data.stratum_weights)
                print_status(f"{name}: step {stop} of {ends[-1]}, validation loss {loss_nats:.3f} nats")
                if start == 0 or loss_nats < lowest_nats:
                    self.models[name], lowest_nats = adapter, loss_nats

    def _encode(self, file: Path) -> list[AnyExample]:
        return self._kind.encode(read_records(file, self.spec.data)).examples


def _write_sites(folder: Path, networks: Mapping[str, Sequence[Row]], sites: int, data: Data) -> None:
    for network, rows in networks.items():
        for site, own in partition_iid(rows, sites, "hospital").items():
            for file, part in zip((TRAINING_FILE, HELDOUT_FILE), split(own, _HELDOUT_SHARE), strict=True):
                _write_records(folder / network / site / file, part, data)


def _write_records(file: Path, rows: Sequence[Row], data: Data) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("w") as lines:
        for row in rows:
            values = {name: value for name, value in row.items() if name != GROUP}
            record: dict[str, Any] = {"fields": values} if isinstance(data, ModuleData) else values
            if GROUP in row:
                record["patient"] = hashlib.blake2s(str(row[GROUP]).encode(), digest_size=16).hexdigest()
            lines.write(json.dumps(record) + "\n")
