"""The model and the records: everything that learns or measures, and nothing that knows a federation.

``model_cache`` finds a base model, ``language_model`` computes with it, ``encoding`` makes tokens of records,
``learner`` trains and measures. What runs them at a hospital is ``tier_local.job.trainer``.
"""
