"""Operations of a hospital or a node: each is declared once, and has a route and a command built from that.

Read `declaration` first. `routes` and `commands` are the two ways to call an operation.
"""
