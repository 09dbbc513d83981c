"""Shared modules of the local tier: errors, files, devices and a network's configuration."""
