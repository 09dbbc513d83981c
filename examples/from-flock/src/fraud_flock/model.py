"""A fraud detector with the four methods that `flock_sdk.FlockSDK` calls."""

import io
import json
from pathlib import Path

import torch
from torch import nn

FEATURES = [f"V{number}" for number in range(1, 29)]


def build_net() -> nn.Module:
    """Return an MLP with the logits of `genuine` and `fraud`."""
    return nn.Sequential(nn.Linear(len(FEATURES), 32), nn.ReLU(), nn.Linear(32, 2))


def parse_payment(row: dict) -> tuple[list[float], int]:
    """Return a payment's features, and 1 if it is a fraud."""
    return [float(row[name]) for name in FEATURES], int(row["label"] == "fraud")


class FraudModel:
    """Trains, evaluates and averages state dicts in the format of `torch.save`."""

    def __init__(self, steps: int = 20, batch_size: int = 32, lr: float = 0.01) -> None:
        self.steps, self.batch_size, self.lr = steps, batch_size, lr

    def init_dataset(self, dataset_path: str) -> None:
        """Read a JSON array of payments."""
        payments = map(parse_payment, json.loads(Path(dataset_path).read_text()))
        self.features, self.labels = map(torch.tensor, zip(*payments, strict=True))

    def train(self, parameters: bytes | None) -> bytes:
        """Return the parameters after some steps of AdamW."""
        net = _load(parameters)
        optimizer = torch.optim.AdamW(net.parameters(), self.lr)
        for _ in range(self.steps):
            batch = torch.randperm(len(self.labels))[: self.batch_size]
            optimizer.zero_grad()
            nn.functional.cross_entropy(net(self.features[batch]), self.labels[batch]).backward()
            optimizer.step()
        return _save(net.state_dict())

    def evaluate(self, parameters: bytes | None) -> float:
        """Return the accuracy."""
        return (_load(parameters)(self.features).argmax(dim=1) == self.labels).float().mean().item()

    def aggregate(self, parameters_list: list[bytes]) -> bytes:
        """Return the mean of each tensor."""
        states = [_load(each).state_dict() for each in parameters_list]
        return _save({name: sum(each[name] for each in states) / len(states) for name in states[0]})


def _load(parameters: bytes | None) -> nn.Module:
    net = build_net()
    if parameters:
        net.load_state_dict(torch.load(io.BytesIO(parameters), weights_only=True))
    return net


def _save(state_dict: dict[str, torch.Tensor]) -> bytes:
    torch.save(state_dict, file := io.BytesIO())
    return file.getvalue()
