"""One inner round: a task spec and a parent adapter in, an adapter and a report out (NVFlare)."""

from collegium.system.gc_tuning import spare_imports_of_program

spare_imports_of_program()
