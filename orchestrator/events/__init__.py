"""The hub's event stream: numbered events for the dashboard and API clients."""
