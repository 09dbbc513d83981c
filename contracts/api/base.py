"""Base classes and field types of the API's schemas."""

from typing import Annotated, Any, Generic, Self, TypeVar

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, PlainSerializer, WithJsonSchema

_MAX_DIGITS = 78


def _parse_amount(value: Any) -> Any:
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) <= _MAX_DIGITS:
        return int(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    raise ValueError("an amount must be a decimal string, in the token's base units")


Amount = Annotated[
    int,
    BeforeValidator(_parse_amount),
    Field(ge=0, lt=1 << 256),
    PlainSerializer(str, return_type=str),
    WithJsonSchema({"type": "string", "pattern": "^[0-9]{1,78}$"}),
]
AddressText = Annotated[str, Field(pattern=r"^0x[0-9a-fA-F]{40}$")]
"""An address, checked for its format only. Checksums cost a hash each, and a round lists hundreds."""
Name = Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9 ._\-]{0,99}$")]
"""A hospital's name in its network, which is also in its certificate."""
StrictInteger = Annotated[int, Field(strict=True)]
"""An integer that rejects `true` and `"1"`."""
NonNegativeInt = Annotated[StrictInteger, Field(ge=0, lt=1 << 63)]


class ResponseModel(BaseModel):
    """Base class of all responses. Unknown fields are ignored, so old clients can read a newer hub."""

    # Build lazily: a CLI command imports dozens of these models but uses only one.
    model_config = ConfigDict(frozen=True, extra="ignore", from_attributes=True, defer_build=True)

    @classmethod
    def from_source(cls, source: object, /, **others: object) -> Self:
        """Build a response from the attributes of `source`, overridden by `others`.

        Raises:
            pydantic.ValidationError: A field is missing or invalid.
        """
        return cls.model_validate(vars(source) | others)


Item = TypeVar("Item", bound=BaseModel)


class ListPage(ResponseModel, Generic[Item]):
    """One page of a list. Pass `next_cursor` to get the next page; it is null on the last one."""

    next_cursor: str | None
    items: tuple[Item, ...]
