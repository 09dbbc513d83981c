"""The outer tier: nodes and the round coordinator, connected through Flower."""
