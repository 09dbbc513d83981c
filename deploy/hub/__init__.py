"""``collegium hub``: set up and run the API, worker, SuperLink and proxy from one settings file."""
