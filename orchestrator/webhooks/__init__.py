"""Receivers that are told of what happens."""
