"""The consortium overview: pending decisions and operational problems."""
