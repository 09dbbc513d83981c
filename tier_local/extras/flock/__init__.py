"""FLock's model protocol, as `flock-sdk` 0.0.3 serves it, backed by a network's inner federation."""
