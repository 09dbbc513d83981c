"""Who asks, what each role may do, and how often and how many at a time."""
