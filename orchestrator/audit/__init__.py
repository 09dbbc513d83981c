"""The audit log, its anchors on chain, and what each caller changed in a day."""
