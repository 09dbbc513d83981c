"""Features beyond LoRA on a language model: other kinds of task, exams, FLock, scripts and tracking.

The rest of the tier reaches this package only at the few places that `pyproject.toml` lists.
"""
