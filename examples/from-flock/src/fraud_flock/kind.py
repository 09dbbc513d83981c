"""Tells voters how to score the model. This file is new for Collegium."""

from torch import nn

from collegium.plugin import Classifier, Fields
from fraud_flock.model import build_net, parse_payment


class CardFraud(Classifier):
    """Detects fraudulent card payments."""

    def parse(self, fields: Fields) -> tuple[list[float], int]:
        """Return a record's features and label."""
        return parse_payment(fields)

    def build_model(self) -> nn.Module:
        """Return the model that the trainer uses."""
        return build_net()
