"""A task kind for counts, such as admissions per year: Poisson regression."""

import math

import torch
from torch import Tensor, nn

from collegium.plugin import DraftDefaults, Fields, InvalidRecordError, ModuleKind, parse_number


class PoissonRegression(ModuleKind):
    """Predicts the logarithm of a count's mean from columns of small numbers."""

    defaults = DraftDefaults(learning_rate=0.03)

    def parse(self, fields: Fields) -> tuple[list[float], float]:
        """Return a row's inputs and its count."""
        *inputs, count = (parse_number(name, fields[name]) for name in self.data.columns)
        if any(map(math.isnan, [*inputs, count])) or count < 0:
            raise InvalidRecordError("the record", "a value is missing, or the count is negative")
        return inputs, count

    def build_model(self) -> nn.Module:
        """Return a linear model that starts by predicting a count of 1."""
        linear = nn.Linear(len(self.data.inputs), 1)
        for parameter in linear.parameters():
            nn.init.zeros_(parameter)
        return nn.Sequential(linear, nn.Flatten(0))

    def nll(self, outputs: Tensor, targets: Tensor) -> Tensor:
        """Return half the deviance: the negative log-likelihood, less that of a perfect prediction."""
        return outputs.exp() - targets * outputs - (targets - torch.xlogy(targets, targets))

    def metrics(self, outputs: Tensor, targets: Tensor) -> dict[str, float]:
        """Return the mean absolute error of the predicted counts."""
        return {"mae": float((outputs.exp() - targets).abs().mean())}
