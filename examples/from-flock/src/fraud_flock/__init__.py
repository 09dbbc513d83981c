"""A model for FLock's SDK. Only `kind` is specific to Collegium."""
