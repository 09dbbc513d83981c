"""The consortium at a glance: what waits for a decision, and what is degraded."""
