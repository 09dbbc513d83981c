"""The hub's background worker: indexes the chain, advances rounds, sends transactions, cleans up."""
