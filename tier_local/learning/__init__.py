"""Everything that happens on one machine: data, base models, training, evaluation and drafting a task.

Nothing here knows of sites, servers or NVFlare. To follow LoRA on a language model, read `tasks.drafting`,
`kinds.language.kind`, `training.learner` and `run`, in that order.
"""
