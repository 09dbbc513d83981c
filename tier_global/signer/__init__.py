"""Signing of a node's messages, optionally in a separate process that isolates the key."""
