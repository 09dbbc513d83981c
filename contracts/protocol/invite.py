"""The invite file: a network's enrolment secret, the hub's address and the deployment.

The file comes from the untrusted hub, so the network must confirm the deployment with council members.
"""

import re
from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from contracts.errors import ProtocolError
from contracts.names import DisplayName
from contracts.protocol.deployment import Deployment, raise_for_other_version
from contracts.sanitize import describe_validation_error

HttpUrl = Annotated[str, Field(pattern=r"^https?://[^/\s:]\S*$")]
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


class InvalidInviteError(ProtocolError):
    """An invite file is malformed."""

    code = "invalid_invite"


class Invite(BaseModel):
    """The file that ``collegium admin invite`` writes and ``collegium node init`` reads."""

    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    format: Literal["collegium.invite/1"] = "collegium.invite/1"
    network: DisplayName
    secret: Annotated[str, Field(min_length=1, max_length=200, repr=False)]
    hub_url: HttpUrl
    hub_ca: Annotated[str | None, Field(min_length=1)] = None
    """PEM certificates of the hub's private CA, or None if the hub uses a public CA."""
    deployment: Deployment

    @classmethod
    def without_secret(cls, network: str, hub_url: str, hub_ca: str | None, deployment: Deployment) -> Self:
        """Build and validate an invite with a placeholder secret, before the hub issues the real one.

        Args:
            network: Name of the invited network.
            hub_url: The hub's base URL.
            hub_ca: PEM text of the hub's private CA, or None. Only certificates are copied, never a key.
            deployment: The consortium's contracts.

        Raises:
            InvalidInviteError: An argument is invalid.
        """
        certificates = (
            None if hub_ca is None else "".join(f"{each}\n" for each in _CERTIFICATE.findall(hub_ca))
        )
        try:
            return cls(
                network=network, secret="?", hub_url=hub_url, hub_ca=certificates, deployment=deployment
            )
        except ValidationError as error:
            raise InvalidInviteError(f"the invite's {describe_validation_error(error)}") from None

    def to_json_with_secret(self, secret: str) -> str:
        """Serialize the invite as JSON, with ``secret`` filled in."""
        return self.model_copy(update={"secret": secret}).model_dump_json(indent=2)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse an invite file.

        Raises:
            InvalidInviteError: The file is malformed. The message never contains the secret.
            OtherContractVersionError: The consortium's contracts are of another version.
        """
        try:
            return cls.model_validate_json(text)
        except ValidationError as error:
            raise_for_other_version(error)
            fault = describe_validation_error(error, "the file")
            raise InvalidInviteError(f"not an invite from `collegium admin invite` ({fault})") from None
