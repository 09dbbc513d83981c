"""Card fraud detection among five banks, after FLock's example."""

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
    """Detect card fraud when each bank has seen only a few cases."""
    train, test = load_payments(options.data)
    experiment = Experiment(HERE / "task.toml", partition_iid(train, 5, "bank"), options)
    experiment.train_baselines()
    experiment.train_federated()
    yield experiment.compare("Area under the precision-recall curve", test, "auprc")
    yield {
        "Payments at all banks": len(train),
        "Frauds among them": sum(row["label"] == "fraud" for row in train),
    }


if __name__ == "__main__":
    run_experiment(HERE.name, run)
