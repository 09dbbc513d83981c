"""The hub: coordinates rounds, and serves the REST API and the dashboard."""
