"""Small utilities shared across the hub: errors, clock, pagination, batching and tracing."""
