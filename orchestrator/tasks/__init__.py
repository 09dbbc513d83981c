"""Tasks and their approvals."""
