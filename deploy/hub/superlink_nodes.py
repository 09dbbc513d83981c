"""Client for the node list endpoint that Collegium adds to the SuperLink (``/collegium/nodes``)."""

import ssl
import tomllib
from pathlib import Path

import httpx
from pydantic import BaseModel

from orchestrator.rounds.flower.command import CONNECTION


class Registration(BaseModel):
    """A registered key: Flower's node ID, and the chain address that it belongs to."""

    id: int
    node: str


class SuperLinkNodes(BaseModel):
    """Registrations by public key, and the addresses of online nodes (None if node authentication is off)."""

    keys: dict[str, Registration]
    online: frozenset[str] | None

    def is_online(self, node: str) -> bool:
        """Return whether the node was seen in the last minute; always True without node authentication."""
        return self.online is None or node in self.online


def fetch_superlink_nodes(home: Path) -> SuperLinkNodes | None:
    """Fetch the registered keys and online nodes from the hub's Flower server, or return None on any failure.

    The server's address and certificate are read from ``config.toml`` in the Flower folder ``home``.
    """
    try:
        link = tomllib.loads((home / "config.toml").read_text())["superlink"][CONNECTION]
        root = link.get("root-certificates")
        url = f"{'https' if root else 'http'}://{link['address']}/collegium/nodes"
        trust = ssl.create_default_context(cafile=root) if root else False
        return SuperLinkNodes.model_validate(httpx.get(url, verify=trust, trust_env=False, timeout=30).json())
    except (OSError, ValueError, LookupError, httpx.HTTPError):
        return None
