"""Validation of nodes' signed messages, and their relay to the chain."""
