"""The study report of a validated model, and the plots that it shares with the dashboard."""
