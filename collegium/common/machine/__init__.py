"""Code shared by hospital and node machines: setup, backups, systemd units and the REST API."""
