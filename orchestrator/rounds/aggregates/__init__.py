"""Compares the aggregates that the hub computed with the models on chain (ADR 0101)."""
