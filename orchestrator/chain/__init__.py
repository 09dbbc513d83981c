"""The hub's access to the chain: deployment, reading, sending, the outbox and the projection."""
