"""Flower helpers shared by hub and nodes: app bundle, SuperNode key, wire format, version check."""
