"""Small utilities shared across the hub: errors, clock, batching and tracing."""
