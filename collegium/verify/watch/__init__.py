"""``collegium verify --watch``: verifies continuously, signs a verdict on each round, and sends alerts."""
