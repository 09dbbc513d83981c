"""Tamper-evident logs: hash chains, Merkle roots, integrity checks and evidence bundles."""
