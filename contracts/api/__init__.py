"""What the hub's REST API answers: one set of types for the server, its clients and the nodes.

Digests and addresses are 0x text, times unix seconds, amounts base units of the token (decimal strings in
JSON), points the chain's units (1,000 make a point). What comes from the chain is ``final`` when the block
that changed it last is: until then a reorganisation may take it back.
"""
