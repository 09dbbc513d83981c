"""The projection: the hub's rebuildable copy of contract state, stored as versioned documents."""
