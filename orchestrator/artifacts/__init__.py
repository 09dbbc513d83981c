"""Adapters, reports and specs under their digest."""
