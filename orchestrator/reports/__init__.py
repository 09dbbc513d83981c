"""Read-only reports across the hub's data: the overview with its alerts, and compliance reports."""
