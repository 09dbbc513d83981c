"""The outer data plane: nodes and the coordinator of a round, on Flower."""

from collegium.system.gc_tuning import spare_imports_of_program

spare_imports_of_program()
