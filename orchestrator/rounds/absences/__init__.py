"""Who did not take part in a round, and why."""
