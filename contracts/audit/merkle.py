"""Merkle trees compatible with OpenZeppelin's ``MerkleProof``: keccak256 over sorted pairs.

Leaves keep the caller's order, and an unpaired last node moves up unchanged. To prevent second-preimage
attacks, a leaf must be a double hash or the hash of data that is not 64 bytes long.
"""

from collections.abc import Sequence

from eth_utils.crypto import keccak


def merkle_root(leaves: Sequence[bytes]) -> bytes:
    """Return the root of a tree with at least one leaf."""
    layer = list(leaves)
    while len(layer) > 1:
        pairs = (sorted(layer[at : at + 2]) for at in range(0, len(layer), 2))
        layer = [keccak(b"".join(pair)) if len(pair) == 2 else pair[0] for pair in pairs]
    return layer[0]
