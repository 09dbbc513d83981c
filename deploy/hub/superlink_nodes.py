"""Whom the SuperLink knows, by a request of our own (``tier_global.flower_patches.middleware.NodeListEndpoint``)."""

import ssl
import tomllib
from pathlib import Path

import httpx
from pydantic import BaseModel

from orchestrator.rounds.flower.command import CONNECTION


class Registration(BaseModel):
    """Flower's number for a key, and the address that it is registered for."""

    id: int
    node: str


class SuperLinkNodes(BaseModel):
    """Registered keys, and addresses of nodes that are online: None without authentication."""

    keys: dict[str, Registration]
    online: frozenset[str] | None

    def is_online(self, node: str) -> bool:
        """Whether the node was heard from within a minute, as far as anybody knows."""
        return self.online is None or node in self.online


def fetch_superlink_nodes(home: Path) -> SuperLinkNodes | None:
    """Of the SuperLink that a folder of Flower's names; None where it gives no such answer."""
    try:
        link = tomllib.loads((home / "config.toml").read_text())["superlink"][CONNECTION]
        root = link.get("root-certificates")
        url = f"{'https' if root else 'http'}://{link['address']}/collegium/nodes"
        trust = ssl.create_default_context(cafile=root) if root else False
        return SuperLinkNodes.model_validate(httpx.get(url, verify=trust, trust_env=False, timeout=30).json())
    except (OSError, ValueError, LookupError, httpx.HTTPError):
        return None
