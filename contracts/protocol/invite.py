"""The file that invites a network: the secret that lets it in, and where the consortium is.

It comes from the hub, which is not trusted: the network compares the deployment with the council's members.
"""

import re
from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from contracts.errors import ProtocolError
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import NetworkName
from contracts.sanitize import describe_validation_error

HttpUrl = Annotated[str, Field(pattern=r"^https?://[^/\s:]\S*$")]
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


class InvalidInviteError(ProtocolError):
    """A file is no invite."""

    code = "invalid_invite"


class Invite(BaseModel):
    """What ``collegium enrolment invite`` writes, and ``collegium node init`` reads."""

    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    format: Literal["collegium.invite/1"] = "collegium.invite/1"
    network: NetworkName
    secret: Annotated[str, Field(min_length=1, max_length=200, repr=False)]
    hub_url: HttpUrl
    hub_ca: Annotated[str | None, Field(min_length=1)] = None
    """The certificates (PEM) of the hub's private authority; None where a public one vouches for the hub."""
    deployment: Deployment

    @classmethod
    def without_secret(cls, network: str, hub_url: str, hub_ca: str | None, deployment: Deployment) -> Self:
        """All that is known before the hub is asked; of ``hub_ca`` the certificates only, never a key.

        Raises:
            InvalidInviteError: one of them is wrong.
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
        """The file's text."""
        return self.model_copy(update={"secret": secret}).model_dump_json(indent=2)

    @classmethod
    def parse(cls, text: str) -> Self:
        """The invite in a file's text. Raises InvalidInviteError, which never quotes the secret."""
        try:
            return cls.model_validate_json(text)
        except ValidationError as error:
            fault = describe_validation_error(error, "the file")
            raise InvalidInviteError(f"it is no file of `collegium enrolment invite` ({fault})") from None
