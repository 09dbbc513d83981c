"""Round logic shared by node, signer and coordinator: stages, messages, checks and scoring."""
