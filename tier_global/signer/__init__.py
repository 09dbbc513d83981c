"""A node's signing key, and the process that keeps it from the work."""
