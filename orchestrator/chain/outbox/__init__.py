"""The transactional outbox: contract calls (intents) that the hub puts on chain exactly once."""
