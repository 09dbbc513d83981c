"""A hospital's side of a job. It distrusts the server, and shares only `tier_local.messages` with it."""
