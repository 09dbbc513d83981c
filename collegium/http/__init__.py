"""Outgoing HTTP of every program: one client, with this machine's proxies and certificate authorities."""
