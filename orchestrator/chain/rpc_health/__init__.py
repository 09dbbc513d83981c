"""RPC endpoints, held against one another."""
