"""Nodes, and what their networks declare of themselves."""
