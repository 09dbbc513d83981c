"""Card fraud detection among five banks, after FLock's example."""

from collections.abc import Iterator
from pathlib import Path

from examples.common.experiment import Comparison, Options, Result, run_experiment
from examples.common.payments import load_payments

HERE = Path(__file__).resolve().parent


def run(options: Options) -> Iterator[Result]:
    """Detect card fraud when each bank has seen only a few cases."""
    train, test = load_payments(options.data)
    trained = options.simulate(options.load_task(HERE / "task.toml"), train, networks=5)
    yield Comparison("Area under the precision-recall curve", trained.evaluate(test), "auprc")
    yield {
        "Payments at all banks": len(train),
        "Frauds among them": sum(row["label"] == "fraud" for row in train),
    }


if __name__ == "__main__":
    run_experiment(HERE.name, run)
