"""Benchmarks. Run all with ``python -m tests.bench``, or some with ``--only gas,aggregation``.

Each public module is one benchmark. Its ``run()`` returns result rows whose names start with the module's
name. Modules that start with an underscore are helpers. pytest collects nothing here.
"""
