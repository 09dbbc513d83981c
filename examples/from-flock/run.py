"""Card fraud at three banks, trained by an unchanged model for FLock's SDK."""

from collections.abc import Iterator
from pathlib import Path

from examples.common.experiment import Comparison, Options, Result, run_experiment
from examples.common.payments import load_payments

HERE = Path(__file__).resolve().parent


def run(options: Options) -> Iterator[Result]:
    """Build this folder as a plugin, and train with its model at each bank."""
    train, test = load_payments(options.data)
    trained = options.simulate(options.load_task(HERE / "task.toml", plugin=HERE), train, networks=3)
    yield Comparison("Area under the precision-recall curve", trained.evaluate(test), "auprc")


if __name__ == "__main__":
    run_experiment(HERE.name, run)
