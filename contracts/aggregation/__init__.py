"""The arithmetic every party must reproduce bit for bit, one rule a file.

A rule gets arrays and gives arrays; reading files is the caller's work, and arrays may be memory maps.
Whatever the rule, the order is ascending by node address, equal digests count once, and a result that is
not finite is refused. No rule leaves a sum that rounds to BLAS or to a NumPy reduction, whose order a machine
chooses: what they multiply and add is exact (``exact_products``). Memory stays at the result and some blocks,
however many contributions there are; where updates are folded, at the result and two modules.
"""

from contracts.aggregation.contribution import Contribution, aggregate, iter_aggregate

__all__ = ["Contribution", "aggregate", "iter_aggregate"]
