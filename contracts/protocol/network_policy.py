"""The list of a network's hospital policies. On-chain approvals refer to its digest."""

from typing import Annotated, Literal

import rfc8785
from pydantic import BaseModel, ConfigDict, Field, StringConstraints

from contracts.digests import ZERO_DIGEST, Digest, sha256_digest

_SiteName = Annotated[str, StringConstraints(min_length=1, max_length=100)]


class NetworkPolicy(BaseModel):
    """The digest of each hospital's policy, by site name; zeros for a hospital without a policy."""

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True)

    schema_version: Literal["collegium.network-policy/1"] = Field(
        alias="schema", default="collegium.network-policy/1"
    )
    sites: Annotated[dict[_SiteName, Digest], Field(min_length=1, max_length=100)]

    def canonical_bytes(self) -> bytes:
        """Serialize as canonical JSON (RFC 8785)."""
        return rfc8785.dumps(self.model_dump(mode="json", by_alias=True))

    @property
    def digest(self) -> str:
        """The hash of this policy that a node signs when it agrees to join a task.

        It is the SHA-256 of the canonical JSON, or zeros if no site has a policy.
        """
        if set(self.sites.values()) == {ZERO_DIGEST}:
            return ZERO_DIGEST
        return sha256_digest(self.canonical_bytes())
