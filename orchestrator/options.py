"""Options of the web application."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from orchestrator.identity.single_sign_on import RoleGrant
from orchestrator.web.access.api_limits import Limits

if TYPE_CHECKING:
    from collegium.common.access.oidc import OidcProvider

NODE_GAS_DAILY = 500_000
"""Enough for about ten key rotations or revocations."""

ARTIFACT_DAILY_BYTES = 1 << 36
ARTIFACT_RETENTION_DAYS = 30


@dataclass(frozen=True)
class AppOptions:
    """Options of the web application, derived from the hub's settings.

    Attributes:
        public_url: URL at which nodes and users reach the hub.
        limits: Rate limits.
        identity_provider: OpenID Connect provider; single sign-on is off if None.
        node_gas_daily: Gas that the relayer pays per node and day outside of rounds.
        artifact_daily_bytes: Upload quota per caller and day.
        artifact_retention_days: Days until an unreferenced artifact is deleted; 0 for never.
        hub_ca: Certificates (PEM) of the hub's private CA, which invites include.
        roles: Maps the identity provider's groups to roles.
        rpc_urls: The chain's endpoints, from which evidence bundles get their events.
        data_folders: The hub is not ready while the disk of one of these is full.
    """

    public_url: str = "http://127.0.0.1:8080"
    limits: Limits = field(default_factory=Limits)
    identity_provider: "OidcProvider | None" = None
    node_gas_daily: int = NODE_GAS_DAILY
    artifact_daily_bytes: int = ARTIFACT_DAILY_BYTES
    artifact_retention_days: int = ARTIFACT_RETENTION_DAYS
    hub_ca: str | None = None
    roles: dict[str, RoleGrant] = field(default_factory=dict)
    rpc_urls: tuple[str, ...] = field(default=(), repr=False)
    data_folders: tuple[Path, ...] = ()

    @property
    def is_https(self) -> bool:
        """Whether browsers reach the hub over TLS."""
        return self.public_url.lower().startswith("https://")
