"""A network's side of Flower: the SuperNode and the processes that handle its messages."""
