"""The arithmetic of aggregation inside a network, which both the server and the sites use."""
