"""`collegium simulate`: both tiers in one process, without a chain or daemons."""
