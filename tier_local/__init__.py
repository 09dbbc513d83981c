"""The local tier: federated training among the hospitals of one network, built on NVFlare.

A training job takes a task spec and a parent adapter, and produces a new adapter and a report.
"""
