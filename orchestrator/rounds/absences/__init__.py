"""Nodes that were drawn for a round but did not take part, and why."""
