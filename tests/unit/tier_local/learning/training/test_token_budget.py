"""The division of rows into passes, and its reduction when memory runs out."""

from collections.abc import Callable, Sequence

import pytest

from tier_local.learning.training.token_budget import TokenBudget

LENGTHS = [2, 3, 3, 5, 5, 9]


def limit_to(tokens: int, lengths: Sequence[int] = LENGTHS) -> Callable[[slice], Sequence[int]]:
    def work(rows: slice) -> Sequence[int]:
        if len(lengths[rows]) * max(lengths[rows]) > tokens:
            raise MemoryError
        return lengths[rows]

    return work


@pytest.mark.parametrize(
    ("max_tokens", "max_rows", "expected"),
    [
        (None, None, [LENGTHS]),
        (None, 4, [[2, 3, 3, 5], [5, 9]]),
        (10, None, [[2, 3, 3], [5, 5], [9]]),
        (10, 2, [[2, 3], [3, 5], [5], [9]]),
        (4, None, [[each] for each in LENGTHS]),
    ],
)
def test_padding_counts_and_a_long_row_gets_its_own_pass(
    max_tokens: int | None, max_rows: int | None, expected: list[list[int]]
) -> None:
    assert [LENGTHS[rows] for rows in TokenBudget(max_tokens).split(LENGTHS, max_rows)] == expected


@pytest.mark.parametrize("scale", [1, 16])
def test_each_row_gets_one_result_when_memory_runs_out(scale: int) -> None:
    budget = TokenBudget()
    assert [row for _, rows in budget.map(limit_to(10), LENGTHS, scale=scale) for row in rows] == LENGTHS
    assert budget.was_reduced
    assert all(map(limit_to(10), budget.split(LENGTHS)))


def test_partial_sums_are_discarded() -> None:
    added: list[int] = []

    def backward(rows: slice) -> Sequence[int]:
        added.extend(LENGTHS[rows])
        return limit_to(15)(rows)

    TokenBudget(18).accumulate(backward, LENGTHS, None, added.clear)
    assert added == LENGTHS


def test_a_row_that_never_fits_fails_and_leaves_the_budget_as_it_was() -> None:
    budget = TokenBudget(100)
    with pytest.raises(MemoryError):
        budget.accumulate(limit_to(8), LENGTHS, None, lambda: None)
    with pytest.raises(MemoryError):
        list(budget.map(limit_to(8), LENGTHS))
    assert budget == TokenBudget(100)


@pytest.mark.parametrize(("is_fixed", "error"), [(True, MemoryError), (False, ValueError)])
def test_other_errors_and_fixed_budgets_get_no_retry(is_fixed: bool, error: type[Exception]) -> None:
    tried = []

    def work(rows: slice) -> None:
        tried.append(rows)
        raise error

    with pytest.raises(error):
        list(TokenBudget(100, is_fixed).map(work, LENGTHS))
    assert len(tried) == 1


def test_without_padding_a_pass_is_filled_with_real_tokens() -> None:
    assert TokenBudget(100, is_padded=False).split([60, 20, 20, 1]) == [slice(0, 3), slice(3, 4)]


@pytest.mark.parametrize("max_stored_tokens", [1000, None])
def test_a_row_that_does_not_fit_is_checkpointed_if_the_model_can(max_stored_tokens: int | None) -> None:
    budget = TokenBudget(100, max_stored_tokens=max_stored_tokens)

    def backward(_rows: slice) -> str:
        if not budget.needs_checkpointing(80):
            raise MemoryError
        return "done"

    if max_stored_tokens is None:
        with pytest.raises(MemoryError):
            budget.accumulate(backward, [80], None, lambda: None)
    else:
        assert budget.accumulate(backward, [80], None, lambda: None) == ["done"]
        assert not budget.needs_checkpointing(30)
