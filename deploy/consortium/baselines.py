"""The baselines of a federated model: each network alone, and central training on all records.

Both pool their hospitals' training records, and use the task's settings with the built-in trainer. They pay
none of federation's costs: one optimizer runs from start to end, without compression, noise or policies. A
network alone takes the steps of all its hospitals in all rounds, and central training those of all proposers.
Each keeps the best of up to five checkpoints, by the loss on its hospitals' held-out records.
"""

import math
import random
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from pathlib import Path

from contracts.adapter.manifest import Buffer
from contracts.task.training import StepRange
from deploy.consortium.consortium import Consortium
from tier_local.data.records import HELDOUT_FILE, TRAINING_FILE, read_records
from tier_local.evaluation.results import CENTRAL
from tier_local.files import mmap_chunks
from tier_local.kinds import load_kind
from tier_local.models import model_cache
from tier_local.plugins.store import find_plugin
from tier_local.training.learner import Learner
from tier_local.training.task_model import AnyExample

_MAX_CHECKPOINTS = 5


class Baselines:
    """Trains a consortium's baselines on one copy of the base model. The methods return adapter files.

    Args:
        consortium: The task and the hospitals.
        progress: Called with a baseline's name, and the numbers of its finished and of all steps.
    """

    def __init__(
        self, consortium: Consortium, progress: Callable[[str, int, int], None] = lambda *_: None
    ) -> None:
        self._consortium, self._terms, self._progress = consortium, consortium.task.terms, progress
        spec = self._spec = consortium.task.spec.model_copy(update={"privacy": None})
        cache = consortium.model_cache
        self._kind = load_kind(spec.data, model_cache.find(spec.base_model, cache), find_plugin(spec, cache))
        self._learner = Learner(self._kind, spec, consortium.threads)

    def train(self, alone: Iterable[str]) -> Iterator[tuple[str, Buffer]]:
        """Yield the name and the adapter of each of these networks alone, and then of central training."""
        for network in alone:
            yield f"{network} alone", self.train_alone(network)
        yield CENTRAL, self.train_central()

    def train_alone(self, network: str) -> Buffer:
        """Train on the records of one network's hospitals."""
        return self._train(f"{network} alone", [network])

    def train_central(self) -> Buffer:
        """Train on the records of all hospitals."""
        return self._train(CENTRAL, list(self._consortium.networks))

    def _train(self, name: str, networks: Sequence[str]) -> Buffer:
        folders = [folder for each in networks for folder in self._consortium.data_folders[each].values()]
        by_site = [self._encode(folder / TRAINING_FILE) for folder in folders]
        proposing, voting = (
            min(1, each / len(networks)) for each in (self._terms.proposers, self._terms.voters)
        )
        training, rounds = self._spec.training, self._terms.rounds
        round_steps = math.ceil(proposing * sum(training.count_steps(len(each)) for each in by_site))
        total, count = rounds * round_steps, min(rounds, _MAX_CHECKPOINTS)
        due = {total * number // count for number in range(1, count + 1)}
        checkpoints: dict[str, Buffer] = {}

        def on_step(done: int, _round_steps: int) -> None:
            if done in due:
                due.remove(done)
                tensors = self._learner.model.adapter.extract()
                checkpoints[str(done)] = mmap_chunks(self._spec.manifest.iter_chunks(tensors))
            self._progress(name, done, total)

        # Steps beyond the first round's continue the learning rate schedule.
        steps, initial = StepRange(0, total, round_steps), self._consortium.read_initial_adapter().adapter
        self._learner.train(initial, list(chain(*by_site)), f"{training.seed} {name}", 1, on_step, steps)
        heldout = [example for folder in folders for example in self._encode(folder / HELDOUT_FILE)]
        # As many examples as a round's voters see.
        limit = math.ceil(voting * len(folders)) * (self._spec.data.max_vote_examples or len(heldout))
        sample = random.Random(training.seed).sample(heldout, min(limit, len(heldout)))
        return self._select_best(name, checkpoints, sample)

    def _select_best(
        self, name: str, checkpoints: dict[str, Buffer], heldout: Sequence[AnyExample]
    ) -> Buffer:
        adapters = {step: self._spec.manifest.decode(each) for step, each in checkpoints.items()}
        sums = self._learner.evaluate(adapters, heldout, partial(self._progress, name))
        return checkpoints[min(sums, key=lambda step: sums[step].loss_nats(1, self._spec.data.loss_weights))]

    def _encode(self, file: Path) -> list[AnyExample]:
        return self._kind.encode(read_records(file, self._spec.data)).examples
