"""What the hub knows of the chain, as versioned documents."""
