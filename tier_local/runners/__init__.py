"""Runners for inner jobs (`simulator`, `production`), NVFlare processes and health checks."""
