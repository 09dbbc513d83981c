"""Access to the EVM chain over JSON-RPC, for hub, nodes and verifier. Providers are not trusted.

``client`` is the transport, with failover and batching. ``bindings`` and ``sender`` call the contracts
through web3.py on top of it. ``provider_check`` tests whether a provider is suitable.
"""
