"""A node's work outside of rounds: it offers and signs tasks, ends them, and reports to the hub."""
