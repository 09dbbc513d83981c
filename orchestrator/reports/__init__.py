"""Read-only reports across the hub's data: the overview, round progress and compliance reports."""
