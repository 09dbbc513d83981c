"""The early stopping section of a task spec, and its rule."""

from collections.abc import Sequence
from typing import Annotated

from pydantic import Field

from contracts.spec_model import SpecModel


class EarlyStopping(SpecModel):
    """Stop once ``rounds`` played rounds in a row each improved the loss by less than the minimum."""

    rounds: Annotated[int, Field(ge=1, le=1_000)]
    min_improvement_micronats: Annotated[int, Field(ge=1, le=2_000_000)]

    def should_stop(self, improvements_micronats: Sequence[int]) -> bool:
        """Return whether each of the last ``rounds`` rounds improved by less than the configured minimum.

        Args:
            improvements_micronats: The validation loss decrease of each final or rejected round, oldest
                first, in millionths of a nat.
        """
        latest = improvements_micronats[-self.rounds :]
        return len(latest) == self.rounds and max(latest) < self.min_improvement_micronats


DRAFT_EARLY_STOPPING = EarlyStopping(rounds=2, min_improvement_micronats=5_000)
"""The early stopping rule in new task drafts. A spec without `early_stopping` never stops early."""
