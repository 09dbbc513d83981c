"""Ways to train a task in this process. Each returns its final adapter."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from contracts.adapter.manifest import Tensors
from deploy.consortium.baselines import Baselines
from deploy.consortium.consortium import RoundResult
from deploy.consortium.in_process import InProcessConsortium, draw_networks
from deploy.consortium.poison import POISONING_BACKEND, poison_adapter
from tests.bench._tasks import Task
from tier_local.learning.data.records import TRAINING_FILE
from tier_local.learning.training.batches import batch_seed
from tier_local.learning.training.training_state import OptimizerState


def play(task: Task) -> list[RoundResult]:
    """Play Collegium's rounds: both tiers, compression and voting, as `collegium simulate` does."""
    backends = {task.poisoner: POISONING_BACKEND} if task.poisoner else {}
    with closing(InProcessConsortium(task.create_consortium(), backends)) as consortium:
        return list(consortium.play())


def train_federated(task: Task) -> Tensors:
    """Train with Collegium."""
    return play(task)[-1].model.adapter


def train_alone(task: Task, network: str) -> Tensors:
    """Train the baseline of one network alone."""
    return task.spec.manifest.decode(Baselines(task.create_consortium()).train_alone(network))


def train_central(task: Task) -> Tensors:
    """Train the central baseline."""
    return task.spec.manifest.decode(Baselines(task.create_consortium()).train_central())


def train_flat(task: Task) -> Tensors:
    """Train with flat FedAvg."""
    *_, adapter = iter_flat_rounds(task)
    return adapter


def iter_flat_rounds(task: Task, *, keeps_optimizer: bool = False) -> Iterator[Tensors]:
    """Yield flat FedAvg's model after each round: the rivals' arithmetic, without their engines."""
    from flwr.server.strategy.aggregate import aggregate

    adapter, optimizers = task.read_initial_adapter().adapter, {} if keeps_optimizer else None
    for number in range(1, task.terms.rounds + 1):
        clients = range(len(select_clients(task, number)))
        replies = [train_client(task, client, adapter, number, optimizers) for client in clients]
        mean = aggregate([([tensors[name] for name in adapter], count) for tensors, count in replies])
        yield (adapter := dict(zip(adapter, mean, strict=True)))


def select_clients(task: Task, round_number: int) -> list[Path]:
    """Return each flat FedAvg client's data folder: the hospitals that train in Collegium's round."""
    networks = task.networks
    drawn, _ = draw_networks(task.spec, task.terms, round_number, networks)
    # A client keeps its hospital whenever that is drawn, so that it can reuse cached activations.
    regular = list(networks)[: len(drawn)]
    substitutes = (name for name in drawn if name not in regular)
    chosen = [name if name in drawn else next(substitutes) for name in regular]
    return [folder for name in chosen for folder in networks[name].values()]


def train_client(
    task: Task,
    client: int,
    parent: Tensors,
    round_number: int,
    optimizers: dict[Path, OptimizerState | None] | None = None,
) -> tuple[Tensors, int]:
    """Take all steps of a round at one flat FedAvg client; return its adapter and its number of examples.

    With `optimizers`, each hospital keeps its optimizer's state there.
    """
    folder, optimizers = select_clients(task, round_number)[client], {} if optimizers is None else optimizers
    examples = task.read_examples(folder / TRAINING_FILE)
    # Not the parent's digest, which depends on the order in which an engine sums the replies.
    seed = batch_seed(task.spec.training.seed, folder.name, task.spec.initial_adapter_digest, round_number)
    trained = task.load_learner().train(
        parent, examples, seed, round_number, lambda *_: None, optimizer=optimizers.get(folder)
    )
    adapter, optimizers[folder] = trained.tensors, trained.optimizer
    return poison_adapter(parent, adapter) if folder.parent.name == task.poisoner else adapter, len(examples)
