"""Support for the `Idempotency-Key` header."""
