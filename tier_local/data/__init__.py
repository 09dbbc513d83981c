"""Data preparation: converts users' files to the `train.jsonl` and `heldout.jsonl` that a site reads.

`row_files` reads rows, `columns` and `layouts` turn them into records, `check` validates these with the
trainer's own code, and `split` selects the held-out set. `drafts` proposes a task spec for a model and a
dataset.
"""
