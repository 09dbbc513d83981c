"""Running NVFlare's long-lived server and sites, and jobs on them."""
