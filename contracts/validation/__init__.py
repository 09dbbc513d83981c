"""Federated validation: the statistics that hospitals report, and the metrics that follow from their sum."""
