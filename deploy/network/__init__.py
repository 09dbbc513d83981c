"""The machines of a hospital network: a node's and its hospitals', from nothing to their units."""
