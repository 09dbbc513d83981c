"""Tells voters how to score the model. This file is new for Collegium."""

from collections import OrderedDict

from torch import nn

from collegium.plugin import Classifier, Fields
from heart_nvflare.model import Net, parse_patient


class HeartDisease(Classifier):
    """Predicts heart disease from an exercise test."""

    def parse(self, fields: Fields) -> tuple[list[float], int]:
        """Return a record's features and label."""
        return parse_patient(fields)

    def build_model(self) -> nn.Module:
        """Return the model that the trainer uses."""
        return Net()


class LightningHeartDisease(HeartDisease):
    """The same for the Lightning module, in whose state dict every name starts with `model.`."""

    def build_model(self) -> nn.Module:
        """Return the model under the name of that attribute."""
        return nn.Sequential(OrderedDict(model=Net()))
