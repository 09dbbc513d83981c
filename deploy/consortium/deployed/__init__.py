"""A consortium of real processes: the chain, the hub, the council, Flower nodes and NVFlare sites."""
