"""The baselines of a federated model: each network alone, and central training on all records.

Both pool their hospitals' records, and use the `LocalTrainer` with which a hospital trains its own models. A
network alone takes the steps of all its hospitals in all rounds, and central training those of all proposers.
Central training is also tuned. Callers pass the federation's own task, and have no settings to choose.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from pathlib import Path

from contracts.adapter.manifest import Buffer, Tensors
from deploy.consortium.consortium import Consortium
from tier_local.common.compute import ComputeOptions
from tier_local.common.files import mmap_chunks
from tier_local.learning.data.records import HELDOUT_FILE, TRAINING_FILE, read_records
from tier_local.learning.evaluation.results import CENTRAL
from tier_local.learning.kinds import load_kind
from tier_local.learning.models import model_cache
from tier_local.learning.plugins.store import find_plugin
from tier_local.learning.training.local import LocalTrainer, SiteExamples


class Baselines:
    """Trains a consortium's baselines on one copy of the base model. The methods return adapter files.

    Args:
        consortium: The task and the hospitals.
        progress: Called with a baseline's name, and the numbers of its finished and of all steps.

    Attributes:
        trainer: Holds the model.
    """

    def __init__(
        self, consortium: Consortium, progress: Callable[[str, int, int], None] = lambda *_: None
    ) -> None:
        self._consortium, self._terms, self._progress = consortium, consortium.task.terms, progress
        spec = self._spec = consortium.task.spec
        cache = consortium.model_cache
        self._kind = load_kind(spec.data, model_cache.find(spec.base_model, cache), find_plugin(spec, cache))
        self.trainer = LocalTrainer(self._kind, spec, ComputeOptions(threads=consortium.threads))

    def train(self, alone: Iterable[str], done: Collection[str] = ()) -> Iterator[tuple[str, Buffer]]:
        """Yield the name and the adapter of each of these networks alone, and then of central training.

        Those whose names are `done` are left out.
        """
        for network in alone:
            if (name := f"{network} alone") not in done:
                yield name, self.train_alone(network)
        if CENTRAL not in done:
            yield CENTRAL, self.train_central()

    def train_alone(self, network: str) -> Buffer:
        """Train on the records of one network's hospitals."""
        return self._train(f"{network} alone", [network], self.trainer.train)

    def train_central(self) -> Buffer:
        """Train on the records of all hospitals, with the settings that do best on their held-out records."""
        networks = self._consortium.training_folders
        share = min(1, self._terms.proposers / len(networks))
        return self._train(CENTRAL, networks, partial(self.trainer.tune, share=share))

    def read_examples(self, folder: Path) -> SiteExamples:
        """Encode the training and held-out records in a hospital's data folder."""
        records = (read_records(folder / name, self._spec.data) for name in (TRAINING_FILE, HELDOUT_FILE))
        return SiteExamples(*(self._kind.encode(each).examples for each in records))

    def _train(self, name: str, networks: Iterable[str], train: Callable[..., Tensors]) -> Buffer:
        folders = [folder for each in networks for folder in self._consortium.training_folders[each].values()]
        tensors = train(
            self._consortium.read_initial_adapter().adapter,
            list(map(self.read_examples, folders)),
            self._terms.rounds,
            partial(self._progress, name),
        )
        return mmap_chunks(self._spec.manifest.iter_chunks(tensors))
