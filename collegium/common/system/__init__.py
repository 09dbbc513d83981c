"""Operating-system support for all services: files, processes, privileges, sandbox, clocks and settings."""
