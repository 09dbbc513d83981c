"""Notifications and metrics that tell people when it is their turn, or when a task is stuck."""
