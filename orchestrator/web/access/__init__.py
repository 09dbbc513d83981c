"""Access control: principals, permissions, rate limits and concurrency limits."""
