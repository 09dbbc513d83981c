"""Plugins: a task creator's own kinds and trainers, each installed into an environment of its own.

`authoring` and `scripts` build them, `store` installs them, `process` starts the sandbox in which all their
code runs, and `trainers` runs a trainer there. `runtime` and `context` are the trainer's side of that. For
kinds, see `kinds.sandboxed`.
"""
