"""A network's node: request handling, settings and persistent state."""
