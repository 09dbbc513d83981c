"""Benchmarks. Run all with ``python -m tests.bench``, or some with ``--only gas,privacy.leakage``.

Each public module is one benchmark. Its ``run()`` returns result rows whose names start with the module's
name. A long benchmark also has ``PARTS``, a mapping from names to such functions, which can run separately.
Modules that start with an underscore are helpers.

Every benchmark has a tiny form (see ``_size``), which ``test_tiny_forms`` runs.
"""
