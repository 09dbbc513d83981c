"""Rounds, their reports, points and faults, to be read."""
