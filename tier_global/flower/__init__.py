"""What both sides of Flower share: the bundle, the wire format, a fork for each task."""
