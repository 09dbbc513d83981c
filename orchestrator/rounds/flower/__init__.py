"""Starting and monitoring round coordinators as Flower runs."""
