"""The model registry: aggregates of final rounds, with lineage, validations and model cards."""
