"""Runners for inner jobs (`simulator`, `poc`, `production`), NVFlare processes and health checks."""
