"""Deployment: setup and operation of hub, node and hospital machines, and the single-machine demo."""
