"""What the hub means to put on chain, each call exactly once."""
