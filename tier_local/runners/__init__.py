"""Running an inner job, on this machine or on a deployed NVFlare server."""
