"""Training and evaluation of adapters on one machine, independent of NVFlare.

`model_cache` stores base models, `language_model` loads and runs them, `encoding` tokenizes records, and
`learner` trains and evaluates adapters. `tier_local.job.trainer` calls this package at a hospital.
"""
