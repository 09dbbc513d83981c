"""The council's orders, from a draft to the chain."""
