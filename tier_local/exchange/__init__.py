"""What a network's server and its sites send each other: messages, and compressed adapters."""
