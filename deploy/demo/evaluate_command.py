"""The demo's form of ``collegium local evaluate``, which prints the same report as JSON.

In a ``WarmCommandRunner`` it keeps the model, the test set's activations and the base model's results between
calls, so each round's adapter costs only a pass through the adapted blocks.
"""

import argparse
import sys
from functools import cache
from pathlib import Path

import torch

from tier_local.cli.common import handle_errors
from tier_local.cli.jobs import parse_named_files
from tier_local.data.records import read_records
from tier_local.evaluation.comparison import BASE, IncrementalComparison
from tier_local.evaluation.evaluation import EvaluationLimits, evaluate_loaded
from tier_local.models import model_cache
from tier_local.runners.commands import load_adapter_tensors, read_spec


def main() -> None:
    """Evaluate the base model and the adapters named on the command line, and print the report."""
    parser = argparse.ArgumentParser(prog="python -m deploy.demo.evaluate_command")
    for option in ("--task", "--records", "--model-cache"):
        parser.add_argument(option, type=Path, required=True)
    parser.add_argument("--adapter", action="append", default=[], metavar="NAME=FILE")
    parser.add_argument("--num-samples", type=int, default=0)
    arguments = parser.parse_args()
    with handle_errors(as_json=False):
        spec = read_spec(arguments.task)
        files = parse_named_files(arguments.adapter, "--adapter", reserved=[BASE])
        models = _load_models(arguments.task, arguments.model_cache, arguments.records)
        models.replace_adapters(
            {name: load_adapter_tensors(spec, file, name) for name, file in files.items()}
        )
        limits = EvaluationLimits(num_samples=arguments.num_samples)
        report = evaluate_loaded(spec, models, read_records(arguments.records, spec.data), limits)
    sys.stdout.write(report.model_dump_json() + "\n")


@cache
def _load_models(task: Path, cache_folder: Path, _test_set: Path) -> IncrementalComparison:
    """Load the base model once for each task and test set."""
    spec = read_spec(task)
    folder = model_cache.find(spec.base_model, cache_folder)
    assert folder is not None
    return IncrementalComparison(spec, spec.data, folder, {}, torch.get_num_threads())


if __name__ == "__main__":
    main()
