"""Compliance reports for auditors and data protection officers."""
