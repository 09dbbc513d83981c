"""The coordinator of a round: it asks the nodes and relays their answers. Free of Flower."""
