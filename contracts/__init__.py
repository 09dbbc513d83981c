"""Rules that all parties share: protocol messages, task specs, adapters, aggregation and settlement.

This package does not access the network or start processes.
"""
