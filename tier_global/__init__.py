"""The outer data plane: nodes and the coordinator of a round, on Flower."""
