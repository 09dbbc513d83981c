"""Scripts for NVFlare's Client API. Only `kind` is specific to Collegium."""
