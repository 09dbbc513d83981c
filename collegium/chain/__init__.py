"""The one way to ask the chain, for hub, nodes and verifier: JSON-RPC to providers that are not trusted.

``client`` is the place to begin. ``provider_check`` says whether a provider can do what Collegium needs.
"""
