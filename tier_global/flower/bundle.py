"""Pinning of the Flower app bundle (FAB) by its SHA-256.

The hub sends a bundle with every run, and a node handles a run's messages only if its operator allows
that bundle. Ours contains only a ``pyproject.toml`` that names installed modules. Flower builds identical
bytes from it on every machine.
"""

from collections.abc import Collection
from pathlib import Path

from contracts.digests import sha256_digest
from tier_global.errors import BundleRefusedError

APP_FOLDER = Path(__file__).parents[1] / "app"


def installed_bundle(folder: Path = APP_FOLDER) -> str:
    """Build the Flower app bundle from ``folder`` as ``flwr run`` does, and return its SHA-256 digest."""
    from flwr.cli.build import build_fab_from_disk

    return sha256_digest(build_fab_from_disk(folder))


def require_allowed(bundle: bytes, allowed: Collection[str]) -> None:
    """Raise BundleRefusedError unless a Flower app bundle's SHA-256 is among the ``allowed`` digests."""
    digest = sha256_digest(bundle)
    if digest not in allowed:
        raise BundleRefusedError(digest, allowed)
