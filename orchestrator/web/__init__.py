"""HTTP infrastructure: authorization, limits, timeouts, errors, pagination and OpenAPI."""
