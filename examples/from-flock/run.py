"""Card fraud at three banks, trained by an unchanged model for FLock's SDK."""

from collections.abc import Iterator
from pathlib import Path

from deploy.experiments import (
    Experiment,
    Options,
    Result,
    partition_iid,
    run_experiment,
)
from deploy.experiments.payments import load_payments

HERE = Path(__file__).resolve().parent


def run(options: Options) -> Iterator[Result]:
    """Build this folder as a plugin, and train with its model at each bank."""
    train, test = load_payments(options.data)
    experiment = Experiment(HERE / "task.toml", partition_iid(train, 3, "bank"), options, plugin_project=HERE)
    experiment.train_baselines()
    experiment.train_federated()
    yield experiment.compare("Area under the precision-recall curve", test, "auprc")


if __name__ == "__main__":
    run_experiment(HERE.name, run)
