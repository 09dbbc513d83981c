"""Aggregation rules that every party can reproduce bit for bit; one module per algorithm.

Rules take and return arrays, which may be memory maps; they do no file I/O. Every rule processes
contributions in ascending order of node address, counts identical adapters once, and rejects a non-finite
result.

No inexact sum is left to BLAS or a NumPy reduction, whose summation order depends on the machine (see
``exact_products``). Memory use is the result plus a few blocks, regardless of the number of contributions; in
the ``updates`` space it is the result plus the factors of two modules.
"""

from contracts.aggregation.contribution import Contribution, aggregate, aggregate_slices

__all__ = ["Contribution", "aggregate", "aggregate_slices"]
