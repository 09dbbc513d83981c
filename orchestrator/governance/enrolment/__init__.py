"""How a network comes in."""
