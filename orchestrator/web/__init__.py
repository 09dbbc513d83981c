"""The hub's HTTP infrastructure: authorization, idempotency, limits and timeouts."""
