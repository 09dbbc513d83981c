"""Coordinators as Flower runs, and the nodes' keys at the SuperLink."""
