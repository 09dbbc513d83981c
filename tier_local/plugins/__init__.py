"""Plugins: a task creator's own kinds and trainers, each installed into an environment of its own.

`store` installs them, and `trainers` starts a trainer's sandboxed process. `runtime` and `context` run in
that process, where any library may have another version than Collegium's. They import only NumPy and PyTorch,
and NVFlare for its scripts.
"""
