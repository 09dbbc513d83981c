"""What the worker warns of: what ends soon, and what keeps rounds from being requested."""
