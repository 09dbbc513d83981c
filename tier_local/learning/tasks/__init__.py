"""Drafting a task from a sample of data, and checking data against a task, for any kind."""
