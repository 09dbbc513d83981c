"""Tokens, sessions, and the ways to sign in."""
