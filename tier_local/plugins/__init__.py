"""Plugins: a task creator's own kinds and trainers, each installed into an environment of its own.

`store` installs them, `process` starts the sandbox in which all their code runs, and `trainers` runs a
trainer there. `runtime` and `context` run in a trainer's process, where any library may have another version
than Collegium's. They import only NumPy and PyTorch, and NVFlare for its scripts. For kinds, see
`kinds.sandboxed`.
"""
