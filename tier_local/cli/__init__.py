"""The `collegium local` commands, `collegium draft`, and the job commands that a node runs."""
