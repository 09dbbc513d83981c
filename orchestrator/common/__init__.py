"""Errors, the clock, pages of lists, and other small things that all folders use."""
