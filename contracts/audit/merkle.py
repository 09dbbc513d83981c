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
        layer = _layer_above(layer)
    return layer[0]


def _layer_above(layer: list[bytes]) -> list[bytes]:
    above = [_pair(layer[at], layer[at + 1]) for at in range(0, len(layer) - 1, 2)]
    return above + layer[2 * len(above) :]


def _pair(one: bytes, other: bytes) -> bytes:
    return keccak(min(one, other) + max(one, other))
