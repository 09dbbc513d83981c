"""The model, its data and the scripts' arguments."""

import argparse
import json
from pathlib import Path

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, RandomSampler, TensorDataset

SCALES = {
    "age": (54, 9),
    "sex": (0.8, 0.4),
    "cp": (3.2, 0.9),
    "trestbps": (130, 19),
    "fbs": (0.2, 0.4),
    "restecg": (0.6, 0.8),
    "thalach": (140, 26),
    "exang": (0.4, 0.5),
    "oldpeak": (0.9, 1.1),
}
"""The approximate mean and standard deviation of each feature."""


class Net(nn.Module):
    """An MLP that predicts heart disease."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(len(SCALES), 16), nn.ReLU(), nn.Linear(16, 2))

    def forward(self, features: Tensor) -> Tensor:
        """Return the logits of `none` and `disease`."""
        return self.layers(features)


def parse_patient(row: dict) -> tuple[list[float], int]:
    """Return a patient's z-scores, with 0 for a missing value, and 1 if they have the disease."""
    scores = [
        0.0 if row[name] is None else (float(row[name]) - mean) / std for name, (mean, std) in SCALES.items()
    ]
    return scores, int(row["label"] == "disease")


def parse_args() -> argparse.Namespace:
    """Parse a training script's command line."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--steps", type=int, default=20)
    parser.add_argument("--batch_size", type=int, default=32)
    parser.add_argument("--lr", type=float, default=0.01)
    return parser.parse_args()


def load_batches(args: argparse.Namespace) -> DataLoader:
    """Return the batches of one round, from a JSON Lines file."""
    patients = [parse_patient(json.loads(line)) for line in args.data.read_text().splitlines()]
    dataset = TensorDataset(*map(torch.tensor, zip(*patients, strict=True)))
    sampler = RandomSampler(dataset, num_samples=args.steps * args.batch_size)
    return DataLoader(dataset, args.batch_size, sampler=sampler, num_workers=2)
