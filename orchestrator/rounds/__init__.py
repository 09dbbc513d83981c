"""Rounds at the hub: their state and results, message relay, absences, comments and Flower runs."""
