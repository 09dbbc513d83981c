"""Calibration of a classifier's logits for a population: a scale, and an offset for each label.

A hospital's label offsets and its recalibration both have this form.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated, Any, Self

import numpy as np
from pydantic import BaseModel, ConfigDict, Field, FiniteFloat

from contracts.adapter.manifest import Tensors
from contracts.validation.risks import Recalibration, RiskTable
from tier_local.common.errors import InvalidInputError
from tier_local.learning.kinds.base import AnyKind, EncodedDataset
from tier_local.learning.training.label_offsets import with_offsets
from tier_local.learning.training.task_model import ProgressCallback, TaskModel


class Calibration(BaseModel):
    """Replaces a model's logits by `scale × logits + offsets`.

    Attributes:
        offsets: One for each label.
        scale: The factor on all logits.
        fitted_to: The records of a recalibration, in words. None for mere label offsets.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    offsets: Annotated[tuple[FiniteFloat, ...], Field(min_length=2)] = (0.0, 0.0)
    scale: Annotated[FiniteFloat, Field(gt=0)] = 1.0
    fitted_to: str | None = None

    def recalibrate(self, change: Recalibration, fitted_to: str) -> Self:
        """Return this calibration of two labels, followed by a change to the second one's log odds."""
        offsets = 0.0, change.intercept + change.slope * (self.offsets[1] - self.offsets[0])
        return type(self)(offsets=offsets, scale=change.slope * self.scale, fitted_to=fitted_to)

    def apply(self, examples: Sequence[Any]) -> list[Any]:
        """Return examples whose losses and predictions are calibrated."""
        return with_offsets(examples, np.array(self.offsets), self.scale)

    def describe(self) -> str | None:
        """Return the source and the formula of a recalibration."""
        shift = self.offsets[1] - self.offsets[0]
        return (
            self.fitted_to and f"recalibrated to {self.fitted_to}: log odds × {self.scale:.3f} {shift:+.3f}"
        )


def fit_calibration(
    kind: AnyKind,
    model: TaskModel[Any],
    adapter: Tensors,
    data: EncodedDataset[Any],
    start: Calibration | None,
    progress: ProgressCallback,
) -> Calibration | None:
    """Correct the calibration `start` of a model with two labels, as far as a hospital's records call for it.

    Returns:
        None if the records show no need, or are too few to tell.

    Raises:
        InvalidInputError: The model's outputs are not finite.
    """
    start = start or Calibration()
    inference = kind.infer(model, adapter, replace(data, examples=start.apply(data.examples)), 0, progress)
    if not np.isfinite(logits_N2 := np.asarray(inference.outputs)).all():
        raise InvalidInputError("the model's outputs are not finite, so it cannot be recalibrated")
    table = RiskTable.from_records(
        logits_N2[:, 1] - logits_N2[:, 0], [each.stratum for each in data.examples]
    )
    # As if each patient's records were identical.
    patients = len({each.patient or number for number, each in enumerate(data.records)})
    change = replace(table, design_effect=table.records / patients).fit_recalibration()
    fitted_to = f"{len(data.records):,} records of one hospital, without noise"
    return None if change == Recalibration() else start.recalibrate(change, fitted_to)
