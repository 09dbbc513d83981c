"""The faster PRV accountant agrees with Opacus's."""

import pytest
from opacus.accountants import PRVAccountant

from tier_local.privacy.prv_accountant import FastPrvAccountant


@pytest.mark.filterwarnings("ignore:Optimal order", "ignore:divide by zero")
@pytest.mark.parametrize(
    "history",
    [
        [(1.0783, 0.4, 10), (6.0, 1.0, 1), (4.2674, 1.0, 2)],
        [(0.7, 0.001, 5_000)],
        [(0.4, 0.1, 1)],
        [(0.5, 1.0, 20)],
        [(100.0, 1.0, 1)],
    ],
)
def test_epsilon_is_that_of_opacus(history: list[tuple[float, float, int]]) -> None:
    ours, theirs = FastPrvAccountant(), PRVAccountant()
    ours.history = theirs.history = history
    assert ours.get_epsilon(1e-5, eps_error=0.1) == theirs.get_epsilon(1e-5, eps_error=0.1)
