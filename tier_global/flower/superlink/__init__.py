"""The hub's side of Flower: the SuperLink and the runs that host round coordinators."""
