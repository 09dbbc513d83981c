"""Response schemas of the hub's REST API, shared by the server, its clients and the nodes.

Digests and addresses are 0x-prefixed hex, and times are Unix seconds. Amounts are in the token's base units
(decimal strings in JSON). Points are in chain units (1,000 units make one point).

Data from the chain is `final` once the block that last changed it is final. Until then, a chain
reorganisation can undo it.
"""
