"""The `collegium local` commands, `collegium task draft`, and the job commands that a node runs."""
