"""Starting and monitoring round coordinators as Flower runs, and registering nodes' Flower keys."""
