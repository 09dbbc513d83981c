"""The doctor's choice of records."""

import pytest

from tier_local.learning.training.token_budget import TokenBudget
from tier_local.site.trial import select_largest_passes


@pytest.mark.parametrize(
    ("lengths", "patients", "max_tokens", "expected"),
    [
        ([1, 2, 9, 3, 8], None, None, [{2, 3, 4}]),
        ([1, 2, 9, 3, 8], None, 20, [{2, 4}]),
        # Two records of 10 fill the budget, and the longest one does not.
        ([10, 11, 10, 1], None, 20, [{1}, {0, 2}]),
        # Private patients share a pass only with single records of the same length.
        ([7, 6, 6, 5], [[0], [1], [2], [3]], 20, [{0}, {1, 2}]),
        ([7, 6, 6, 2, 5, 1], [[0], [1], [2], [3, 4, 5]], 20, [{0}, {3, 4, 5}]),
    ],
)
def test_the_longest_and_the_fullest_pass_are_tried(
    lengths: list[int], patients: list[list[int]] | None, max_tokens: int | None, expected: list[set[int]]
) -> None:
    assert select_largest_passes(lengths, patients, TokenBudget(max_tokens), max_rows=3) == expected
