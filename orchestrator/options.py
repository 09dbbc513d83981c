"""What a deployment decides about the web application, beside the adapters that it works with."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from orchestrator.identity.single_sign_on import RoleMap
from orchestrator.web.access.throttle import Limits

if TYPE_CHECKING:
    from orchestrator.identity.oidc import OidcProvider

NODE_GAS_DAILY = 500_000
"""Some ten rotations or revocations."""

ARTIFACT_DAILY_BYTES = 1 << 36
ARTIFACT_RETENTION_DAYS = 30


@dataclass(frozen=True)
class AppOptions:
    """``public_url`` is the address by which nodes and people reach the hub.

    Without ``identity_provider`` there is no single sign-on; ``roles`` says what its groups may do.
    ``node_gas_daily`` is what the relayer pays for a node outside of rounds, and ``artifact_daily_bytes``
    what one caller may store, both in a day.
    """

    public_url: str = "http://127.0.0.1:8080"
    limits: Limits = field(default_factory=Limits)
    identity_provider: "OidcProvider | None" = None
    node_gas_daily: int = NODE_GAS_DAILY
    artifact_daily_bytes: int = ARTIFACT_DAILY_BYTES
    artifact_retention_days: int = ARTIFACT_RETENTION_DAYS
    hub_ca: str | None = None
    """The certificates (PEM) of the hub's private authority, which invites carry."""
    roles: RoleMap = field(default_factory=RoleMap)

    @property
    def is_https(self) -> bool:
        """Whether browsers reach the hub over TLS."""
        return self.public_url.lower().startswith("https://")
