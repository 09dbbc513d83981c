"""Tests for how epochs, steps and inner rounds determine a site's work."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.errors import InvalidTaskSpecError
from tests.support.local_policies import make_spec


@pytest.mark.parametrize(
    ("settings", "examples", "steps"),
    [
        ({}, 3, 100),
        ({"epochs": 1}, 163, 40),
        ({"epochs": 0.5}, 160, 20),
        ({"epochs": 1}, 10**6, 100),
        ({"epochs": 1, "inner_rounds": 3}, 8, 30),
        ({"epochs": 2, "min_inner_steps": 1}, 1, 2),
    ],
)
def test_steps_per_round(settings: dict[str, float], examples: int, steps: int) -> None:
    assert make_spec(steps=100, batch_size=4, **settings).training.count_steps(examples) == steps


@given(examples=st.integers(0, 1000), inner_rounds=st.integers(1, 100))
def test_inner_rounds_divide_the_steps_evenly(examples: int, inner_rounds: int) -> None:
    training = make_spec(steps=100, epochs=1, inner_rounds=inner_rounds, min_inner_steps=1).training
    parts = [training.select_steps(examples, number) for number in range(1, inner_rounds + 1)]
    steps = [step for part in parts for step in range(part.start, part.stop)]
    assert steps == list(range(training.count_steps(examples)))
    assert min(map(len, parts)) >= max(1, max(map(len, parts)) - 1)


def test_more_inner_rounds_than_steps_are_rejected() -> None:
    with pytest.raises(InvalidTaskSpecError, match="inner_rounds"):
        make_spec(steps=3, inner_rounds=4)


@pytest.mark.parametrize(("examples", "share"), [(2, 0.04), (100, 1 / 4), (200, 1), (10**6, 1)])
def test_a_single_pass_divides_the_rate_at_a_site_that_repeats_its_examples(examples, share):
    training = make_spec(steps=100, batch_size=4, epochs=0.2, single_pass=True, learning_rate=0.002).training
    assert training.compute_rate_share(examples, training.count_steps(examples)) == pytest.approx(share)
