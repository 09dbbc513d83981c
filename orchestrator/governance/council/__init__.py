"""Governance actions of the council, from draft to execution on chain."""
