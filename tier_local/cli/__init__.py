"""The commands for ML engineers, and the job commands that a node runs."""
