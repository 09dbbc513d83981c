"""Everything that depends on Flower: the SuperLink, the SuperNode, their messages and the patches."""
