"""Ways to train a task in this process. Each returns its final adapter."""

from collections.abc import Mapping
from pathlib import Path

from contracts.adapter.manifest import Buffer, Tensors, adapter_digest
from contracts.task.parent import Parent, read_parent
from contracts.task.recipe import Recipe
from deploy.consortium.poison import CLAIMED_HARM_NATS, poison_adapter
from deploy.simulation.consortium import draw_networks, simulate_rounds
from tests.bench._tasks import Task
from tier_local.data.records import TRAINING_FILE, count_lines
from tier_local.messages import PARENT
from tier_local.report import Loss
from tier_local.runners.in_process import InProcessNetwork
from tier_local.site.cache import SiteCache
from tier_local.training.learner import batch_seed

_CENTRAL_MICRO_BATCH_SIZE = 20
_trained: dict[tuple[object, ...], Tensors] = {}


def train_federated(task: Task) -> Tensors:
    """Train with Collegium: both tiers, compression and voting, as `collegium simulate` does."""
    *_, last = simulate_rounds(task.spec, task.terms, task.read_initial_adapter(), _build_networks(task))
    return last.model.adapter


def train_alone(task: Task, network: str) -> Tensors:
    """Train with one network's hospitals only, in every round and without compression."""
    alone, parent = _build_networks(task)[network], task.read_initial_adapter()
    for number in range(1, task.terms.rounds + 1):
        data = task.spec.manifest.encode(alone.train(parent, number))
        parent = read_parent(task.spec, adapter_digest(data), data)
    return parent.adapter


def train_central(task: Task) -> Tensors:
    """Train on the pooled records, with one optimizer, a warm-up and a full cosine decay.

    Takes as many steps as one hospital, each on as many examples as all training hospitals together.
    """
    files, training = sorted(task.data.rglob(TRAINING_FILE)), task.spec.training
    steps = task.terms.rounds * training.count_steps(max(map(count_lines, files)))
    central = task.with_training(
        steps=steps,
        epochs=None,
        inner_rounds=1,
        batch_size=training.batch_size * len(select_clients(task, 1)),
        micro_batch_size=_CENTRAL_MICRO_BATCH_SIZE,
        schedule={"warmup_steps": steps // 10, "shape": "cosine", "rounds": 1},
    )
    parent, examples = task.read_initial_adapter().adapter, task.read_examples(*files)
    return central.load_learner().train(parent, examples, str(training.seed), 1, lambda *_: None).tensors


def train_flat(task: Task) -> Tensors:
    """Train with flat FedAvg: the rivals' clients and Flower's weighted mean, without either engine."""
    from flwr.server.strategy.aggregate import aggregate

    adapter = task.read_initial_adapter().adapter
    for number in range(1, task.terms.rounds + 1):
        replies = [
            train_client(task, client, adapter, number) for client in range(len(select_clients(task, number)))
        ]
        mean = aggregate([([tensors[name] for name in adapter], count) for tensors, count in replies])
        adapter = dict(zip(adapter, mean, strict=True))
    return adapter


def select_clients(task: Task, round_number: int) -> list[Path]:
    """Return each flat FedAvg client's data folder: the hospitals that train in Collegium's round."""
    networks = task.networks
    drawn, _ = draw_networks(task.spec, task.terms, round_number, networks)
    # A client keeps its hospital whenever that is drawn, so that it can reuse cached activations.
    regular = list(networks)[: len(drawn)]
    substitutes = (name for name in drawn if name not in regular)
    chosen = [name if name in drawn else next(substitutes) for name in regular]
    return [folder for name in chosen for folder in networks[name].values()]


def train_client(task: Task, client: int, parent: Tensors, round_number: int) -> tuple[Tensors, int]:
    """Take all steps of a round at one flat FedAvg client; return its adapter and its number of examples."""
    folder = select_clients(task, round_number)[client]
    examples = task.read_examples(folder / TRAINING_FILE)
    # Not the parent's digest, which depends on the order in which an engine sums the replies.
    seed = batch_seed(task.spec.training.seed, folder.name, task.spec.initial_adapter_digest, round_number)
    trained = task.load_learner().train(parent, examples, seed, round_number, lambda *_: None).tensors
    return poison_adapter(parent, trained) if folder.parent.name == task.poisoner else trained, len(examples)


def _build_networks(task: Task) -> dict[str, InProcessNetwork]:
    cache = SiteCache(task_digest=task.spec.digest, learner=task.load_learner())
    return {
        name: (_Poisoner if name == task.poisoner else _Network)(task.spec, sites, task.model_cache, 1, cache)
        for name, sites in task.networks.items()
    }


class _Network(InProcessNetwork):
    """A network that does not repeat training that an earlier run has done, such as the first round's."""

    def train(self, parent: Parent, round_number: int) -> Tensors:
        key = (
            self.spec.training,
            self.spec.aggregation,
            parent.digest,
            round_number,
            *self.data_folders.values(),
        )
        if key not in _trained:
            _trained[key] = super().train(parent, round_number)
        return _trained[key]


class _Poisoner(_Network):
    """The attacker of `collegium demo --poison`: reverses its update, and votes all proposals down."""

    def train(self, parent: Parent, round_number: int) -> Tensors:
        return poison_adapter(parent.adapter, super().train(parent, round_number))

    def evaluate(
        self,
        parent: Parent,
        candidates: Mapping[str, Tensors | Recipe],
        proposals: Mapping[str, Buffer] | None = None,
    ) -> Mapping[str, Loss]:
        losses_nats = dict.fromkeys([PARENT, *candidates], CLAIMED_HARM_NATS)
        for name, candidate in candidates.items():
            if isinstance(candidate, Recipe) and len(candidate.proposals) < len(proposals or {}):
                losses_nats[name] = 0.0
        return losses_nats
