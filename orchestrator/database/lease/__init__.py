"""Leader election among workers."""
