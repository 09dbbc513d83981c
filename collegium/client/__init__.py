"""The client of the hub's REST API: for commands, nodes, coordinators and your own programs.

``api.Client`` has the operations as methods, ``session.Session`` is the HTTP below it, and ``errors`` is what
both raise. It needs nothing of the hub itself.
"""
