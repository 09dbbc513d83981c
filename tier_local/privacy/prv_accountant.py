"""Opacus's PRV accountant, with the same results in a fraction of the time.

To size its domain, Opacus evaluates Rényi bounds at 151 orders, which takes three quarters of its time. Such
a bound is unimodal in the order, so a bisection finds the same minimum. Any order would give a valid bound.
"""

import math
from bisect import bisect_left
from collections.abc import Sequence
from functools import cache
from typing import Any

from opacus.accountants import PRVAccountant, RDPAccountant
from opacus.accountants.analysis.prv import Domain


class FastPrvAccountant(PRVAccountant):  # type: ignore[misc] # Opacus ships no types
    """A `PRVAccountant` that searches for the best Rényi order, instead of trying all."""

    def _get_domain(
        self, prvs: Any, num_self_compositions: Sequence[int], eps_error: float, delta_error: float
    ) -> Any:
        """Return the same domain as Opacus does (arXiv:2106.02848, remark 5.6)."""
        total = sum(num_self_compositions)
        composed = _find_rdp_epsilon(self.history, delta_error / 4)
        single = (
            _find_rdp_epsilon([(each.noise_multiplier, each.sample_rate, 1)], delta_error / (8 * total))
            for each in prvs
        )
        limit = max(composed, *single, eps_error) + 3
        mesh_size = eps_error / math.sqrt(total * math.log(12 / delta_error) / 2)
        return Domain.create_aligned(-limit, limit, mesh_size)


def _find_rdp_epsilon(history: Sequence[tuple[float, float, int]], delta: float) -> float:
    accountant, orders = RDPAccountant(), RDPAccountant.DEFAULT_ALPHAS
    accountant.history = history

    @cache
    def compute(at: int) -> float:
        return float(accountant.get_epsilon(delta, alphas=[orders[at]]))

    return compute(bisect_left(range(len(orders) - 1), True, key=lambda at: compute(at + 1) >= compute(at)))
