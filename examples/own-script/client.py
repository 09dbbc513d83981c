"""A plain PyTorch loop for NVFlare's Client API. It imports nothing from Collegium."""

import argparse
import json
from pathlib import Path

import nvflare.client as flare
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


class Net(nn.Sequential):
    """An MLP with the logits of two labels."""

    def __init__(self, features: int) -> None:
        super().__init__(nn.Linear(features, 16), nn.ReLU(), nn.Linear(16, 2))


def load(file: Path) -> TensorDataset:
    """Read JSON Lines with a `label` and any other columns of numbers."""
    rows = [json.loads(line) for line in file.read_text().splitlines()]
    labels = torch.tensor([row.pop("label") for row in rows])
    return TensorDataset(torch.tensor([list(row.values()) for row in rows], dtype=torch.float32), labels)


def main() -> None:
    """Train for one epoch whenever the server sends a model."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--data", type=Path, required=True)
    dataset = load(parser.parse_args().data)
    net = Net(features=dataset.tensors[0].shape[1])
    optimizer = torch.optim.AdamW(net.parameters(), lr=0.01)
    flare.init()
    while flare.is_running():
        net.load_state_dict(flare.receive().params)
        for features, labels in DataLoader(dataset, batch_size=16, shuffle=True):
            optimizer.zero_grad()
            nn.functional.cross_entropy(net(features), labels).backward()
            optimizer.step()
        flare.send(flare.FLModel(params=net.state_dict()))


if __name__ == "__main__":
    main()
