"""Runs the evaluator for the demo, and prints the same report as ``collegium evaluate --json``.

In a ``WarmCommandRunner`` it keeps the model, the test set's activations and the base model's results between
calls, so each round's adapter costs only a pass through the adapted blocks.
"""

import argparse
import sys
from functools import cache
from pathlib import Path

from tier_local.cli.common import handle_errors
from tier_local.data.records import read_records
from tier_local.evaluation.evaluator import Evaluator
from tier_local.kinds import load_kind
from tier_local.models import model_cache
from tier_local.runners.commands import load_adapter_tensors, read_spec


def main() -> None:
    """Evaluate the base model and any adapter named on the command line, and print the report."""
    parser = argparse.ArgumentParser(prog="python -m deploy.demo.evaluate_command")
    for option in ("--task", "--data", "--model-cache"):
        parser.add_argument(option, type=Path, required=True)
    parser.add_argument("--adapter", action="append", nargs=2, default=[], metavar=("NAME", "FILE"))
    parser.add_argument("--num-samples", type=int, default=0)
    arguments = parser.parse_args()
    with handle_errors(as_json=False):
        spec = read_spec(arguments.task)
        adapters = {name: load_adapter_tensors(spec, Path(file), name) for name, file in arguments.adapter}
        evaluator = _load_evaluator(arguments.task, arguments.model_cache, arguments.data)
        evaluation = evaluator.evaluate(adapters, num_samples=arguments.num_samples)
    sys.stdout.write(evaluation.model_dump_json() + "\n")


@cache
def _load_evaluator(task: Path, cache_folder: Path, test_set: Path) -> Evaluator:
    spec = read_spec(task)
    kind = load_kind(spec.data, model_cache.find(spec.base_model, cache_folder))
    return Evaluator(spec, kind, read_records(test_set, spec.data))


if __name__ == "__main__":
    main()
