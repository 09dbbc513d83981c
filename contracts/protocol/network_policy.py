"""The list of a network's hospital policies. On-chain approvals refer to its digest."""

from typing import Annotated, Literal, Self

import rfc8785
from pydantic import BaseModel, ConfigDict, Field, StringConstraints, ValidationError

from contracts.digests import ZERO_DIGEST, Digest, sha256_digest
from contracts.errors import ProtocolError
from contracts.sanitize import describe_validation_error

_SiteName = Annotated[str, StringConstraints(min_length=1, max_length=100)]


class InvalidNetworkPolicyError(ProtocolError):
    """A network policy document is malformed."""

    code = "invalid_network_policy"


class NetworkPolicy(BaseModel):
    """The digest of each hospital's policy, by site name; zeros for a hospital without a policy."""

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True)

    schema_version: Literal["collegium.network-policy/1"] = Field(
        alias="schema", default="collegium.network-policy/1"
    )
    sites: Annotated[dict[_SiteName, Digest], Field(min_length=1, max_length=100)]

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Parse a network policy from JSON.

        Raises:
            InvalidNetworkPolicyError: ``data`` is not JSON or violates the schema. The message names the
                field.
        """
        try:
            return cls.model_validate_json(data)
        except ValidationError as error:
            raise InvalidNetworkPolicyError(
                f"network policy {describe_validation_error(error, 'the document')}"
            ) from error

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
