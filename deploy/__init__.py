"""Deployment: setup and operation of hub, node and hospital machines; the demo; the simulation."""
