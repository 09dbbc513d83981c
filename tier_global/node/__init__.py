"""A network's node: what it does with a request, and what it remembers."""
