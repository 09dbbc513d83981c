"""How Collegium is run: the hub's machine, and the one-machine launcher."""
