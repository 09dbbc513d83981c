"""The outer data plane: nodes and the conductor of a round, on Flower."""

from contracts.collecting import spare_imports_of_program

spare_imports_of_program()
