"""A network's side of Flower: the SuperNode, and the processes that answer its messages."""
