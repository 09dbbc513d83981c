"""The chain that a hub runs itself if it has no external one."""
