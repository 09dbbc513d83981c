"""The hash-chained audit log, its anchors on chain, and daily quotas."""
