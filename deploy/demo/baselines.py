"""Baselines: each network trains alone, for as many rounds as it trained in the federation."""

import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from deploy.consortium.deployed.commands import CommandRunner
from deploy.consortium.layout import RunLayout
from deploy.demo.evaluation import Evaluation, Evaluator

JOB_TIMEOUT_S = 1_200.0
PARALLEL_NETWORKS = 2


def train_baselines(
    commands: CommandRunner, layout: RunLayout, evaluator: Evaluator, rounds: Mapping[str, int]
) -> dict[str, Evaluation]:
    """Train each network alone from the initial adapter, and evaluate it on the test set.

    Args:
        commands: Runs the training jobs.
        layout: The run's paths.
        evaluator: Evaluates the resulting adapters.
        rounds: The number of rounds to train, by network name.

    Returns:
        The evaluation of each network's adapter, by network name.
    """
    with ThreadPoolExecutor(PARALLEL_NETWORKS) as executor:
        adapters = executor.map(lambda entry: _train(commands, layout, entry[0], entry[1]), rounds.items())
        evaluations = {
            name: evaluator.evaluate(f"baseline-{name}", adapter)
            for name, adapter in zip(rounds, adapters, strict=True)
        }
    return {name: future.result() for name, future in evaluations.items()}


def _train(commands: CommandRunner, layout: RunLayout, name: str, rounds: int) -> Path:
    parent = layout.initial_adapter
    for number in range(1, rounds + 1):
        out = layout.baselines / name / f"round-{number}"
        commands.run(
            f"baseline-{name}",
            [
                *(sys.executable, "-P", "-m", "tier_local", "train"),
                *("--spec", layout.spec, "--network", layout.node_settings(name)),
                *("--parent", parent, "--round", str(number), "--out", out),
            ],
            timeout_s=JOB_TIMEOUT_S,
        )
        parent = out / "adapter.safetensors"
    return parent
