"""RPC health checks, which compare the configured endpoints with one another."""
