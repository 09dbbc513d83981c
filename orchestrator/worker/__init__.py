"""The process that follows the chain and acts, and its chores."""
