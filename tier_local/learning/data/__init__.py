"""Users' files and sites' records, independent of the kind of task.

`row_files` reads rows with the `readers`, `records` reads a site's `train.jsonl` and `heldout.jsonl`,
and `split` selects the held-out set.
"""
