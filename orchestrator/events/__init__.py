"""The hub's event stream: numbered events for the dashboard, API clients and webhooks."""
