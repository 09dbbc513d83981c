"""``collegium verify --watch``: a verifier that stays up, signs a verdict on each round, and alerts."""
