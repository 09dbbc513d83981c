"""Infrastructure that the tiers, the hub and the public API share. None of it is a stable interface."""
