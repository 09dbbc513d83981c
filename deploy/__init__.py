"""How Collegium is run: the hub's machine, and the one-machine launcher."""

from collegium.system.gc_tuning import spare_imports_of_program

spare_imports_of_program()
