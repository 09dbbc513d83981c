"""The content-addressed artifact store for adapters, reports and task specs."""
