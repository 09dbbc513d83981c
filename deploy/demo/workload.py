"""A workload for the user's own records that fits a laptop.

The amount of training and evaluation is scaled down for larger models and longer records, so that a run takes
about as long as the default demo.
"""

from dataclasses import dataclass

MIN_RECORDS = 100

# Token budgets for a model of this size. Larger models get proportionally less.
_PARAMETERS = 135e6
_TRAINING_TOKENS = 8_000
"""Per hospital and round."""
_HELDOUT_TOKENS = 3_000
"""Per hospital; each voter evaluates five adapters on them."""
_TEST_TOKENS = 20_000
_MAX_STEPS, MAX_BATCH_SIZE = 10, 16
_HELDOUT_RECORDS, _TEST_RECORDS = (4, 64), (20, 300)
"""Minimum and maximum."""


@dataclass(frozen=True)
class Workload:
    """Training steps, batch size and records in a vote per hospital, and the size of the test set."""

    steps: int
    batch_size: int
    heldout_records: int
    test_records: int

    @classmethod
    def for_laptop(cls, parameters: int, record_tokens: float, passes_per_record: int) -> "Workload":
        """Choose training steps, batch size and evaluation set sizes that a laptop's CPU can handle.

        They follow from fixed token budgets, which shrink for models above 135 million parameters.

        Args:
            parameters: The base model's parameter count.
            record_tokens: The mean length of a record, in tokens.
            passes_per_record: The forward passes needed to evaluate one record.
        """
        records_per_token = min(1.0, _PARAMETERS / parameters) / record_tokens
        trained_records = max(1, int(_TRAINING_TOKENS * records_per_token))
        steps = min(_MAX_STEPS, trained_records)
        heldout, test = (
            min(maximum, max(minimum, int(tokens * records_per_token / passes_per_record)))
            for tokens, (minimum, maximum) in (
                (_HELDOUT_TOKENS, _HELDOUT_RECORDS),
                (_TEST_TOKENS, _TEST_RECORDS),
            )
        )
        return cls(steps, min(MAX_BATCH_SIZE, trained_records // steps), heldout, test)
