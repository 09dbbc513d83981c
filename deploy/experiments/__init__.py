"""Experiments that compare federated training with each network alone and with central training.

The reproductions in `examples/` are built on this package.
"""

from deploy.experiments.command import Options, run_experiment
from deploy.experiments.datasets import Row, partition_dirichlet, partition_iid, read_rows, sample, split
from deploy.experiments.experiment import Experiment
from deploy.experiments.results import FEDERATED, Comparison, Result

__all__ = [
    "FEDERATED",
    "Comparison",
    "Experiment",
    "Options",
    "Result",
    "Row",
    "partition_dirichlet",
    "partition_iid",
    "read_rows",
    "run_experiment",
    "sample",
    "split",
]
