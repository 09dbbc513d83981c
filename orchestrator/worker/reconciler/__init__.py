"""What the hub sends next for each task."""
