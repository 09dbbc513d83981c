"""The network server's side of a job. It distrusts the sites, and imports neither torch nor NVFlare."""
