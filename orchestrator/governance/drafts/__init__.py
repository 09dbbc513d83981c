"""Task templates, and the task drafts that an admin builds from them."""
