"""The model registry: aggregates of final rounds, with lineage, evaluations and model cards."""
