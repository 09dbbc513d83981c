"""``collegium hub``: API, worker, SuperLink and proxy of one machine, from one settings file."""
