"""What happened, numbered, for whoever follows."""
