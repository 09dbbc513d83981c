"""What the machines of a hospital and of a node share: setup, backups, systemd units and the REST API."""
