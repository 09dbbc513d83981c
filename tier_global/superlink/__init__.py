"""The hub's side of Flower: the SuperLink, and the runs in which coordinators work."""
