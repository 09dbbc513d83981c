"""Operational alerts from the worker, such as expiring certificates or low gas."""
