"""The on-chain protocol in Python: messages, events, views, governance and settlement rules."""
