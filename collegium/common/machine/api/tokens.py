"""The tokens of a node's or a hospital's REST API, and their scopes."""

from enum import StrEnum
from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

from contracts.api.base import StrictInteger
from contracts.names import DisplayName

MAX_WRITE_TOKEN_DAYS = 90
SESSION_TTL_S = 8 * 3600


class Scope(StrEnum):
    """The permissions of a token.

    `operate` includes `read`, and `policy` includes all. `review`, at a hospital, includes no other: it reads
    what the review of a task needs, approves and refuses.
    """

    READ = "read"
    OPERATE = "operate"
    POLICY = "policy"
    REVIEW = "review"

    def includes(self, other: "Scope") -> bool:
        """Return whether a token with this scope may do what requires `other`."""
        return self in (other, Scope.POLICY) or (self, other) == (Scope.OPERATE, Scope.READ)


class TokenRequest(BaseModel):
    """A new token's name, scope and lifetime.

    Only a `read` token may be valid for more than 90 days, or outlive the token that creates it. Without
    `days`, any other expires with that token.
    """

    model_config = ConfigDict(extra="forbid")

    name: Annotated[DisplayName, Field(examples=["prometheus"])]
    scope: Scope
    days: Annotated[StrictInteger, Field(ge=1, le=3650)] | None = None

    @model_validator(mode="after")
    def _limit_lifetime(self) -> Self:
        if self.scope is not Scope.READ and self.days and self.days > MAX_WRITE_TOKEN_DAYS:
            raise ValueError(f"only a read token may be valid for more than {MAX_WRITE_TOKEN_DAYS} days")
        return self


class Token(BaseModel):
    """An API token, without its secret. One that `is_session` comes from single sign-on."""

    model_config = ConfigDict(from_attributes=True)

    id: int
    name: str
    scope: Scope
    expires_unix_s: int
    is_session: bool


class NewToken(Token):
    """An API token with its secret, which is shown only once."""

    secret: str
