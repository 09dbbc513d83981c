"""The client of the hub's REST API, used by the CLI, nodes, round coordinators and your own programs.

``api.Client`` has one method per operation and ``session.Session`` is the HTTP layer beneath it. Neither
needs the hub's own dependencies.
"""
