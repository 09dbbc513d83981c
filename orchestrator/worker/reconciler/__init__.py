"""The reconciler, which decides the hub's next contract calls for each task."""
