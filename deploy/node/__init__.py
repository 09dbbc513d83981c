"""A network's node, which joins the two tiers: its setup, its commands and its REST API."""
