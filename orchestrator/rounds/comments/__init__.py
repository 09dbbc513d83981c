"""Comments on tasks and faults: a network's refusal or explanation, and an admin's ruling."""
