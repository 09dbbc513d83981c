"""Training and evaluation of adapters on one machine, independent of NVFlare.

`learner` is the training loop for any `task_kind`, and `model_cache` stores base models. `encoding`,
`language_model` and `causal_lm_model` serve causal language models. `tier_local.site.trainer` calls this
package at a hospital.
"""
