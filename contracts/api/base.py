"""What all answers are made of."""

from typing import Annotated, Any, Generic, Self, TypeVar

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, PlainSerializer, WithJsonSchema

_MAX_DIGITS = 78


def _parse_amount(value: Any) -> Any:
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) <= _MAX_DIGITS:
        return int(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    raise ValueError("an amount is a decimal string of base units")


Amount = Annotated[
    int,
    BeforeValidator(_parse_amount),
    Field(ge=0, lt=1 << 256),
    PlainSerializer(str, return_type=str),
    WithJsonSchema({"type": "string", "pattern": "^[0-9]{1,78}$"}),
]
AddressText = Annotated[str, Field(pattern=r"^0x[0-9a-fA-F]{40}$")]
"""An address by its form alone: a checksum costs a hash, and a round names hundreds."""
Name = Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9 ._\-]{0,99}$")]
StrictInteger = Annotated[int, Field(strict=True)]
"""``true`` is no number, and neither is ``"1"``."""
NonNegativeInt = Annotated[StrictInteger, Field(ge=0, lt=1 << 63)]


class ResponseModel(BaseModel):
    """Any answer; made of JSON, or of an object with the same attributes. More fields do not disturb."""

    # Built at first use: a command imports dozens of these and reads one.
    model_config = ConfigDict(frozen=True, extra="ignore", from_attributes=True, defer_build=True)

    @classmethod
    def from_source(cls, source: object, /, **others: object) -> Self:
        """The answer with the fields given, and the rest from ``source`` by name. Raises ValidationError."""
        return cls.model_validate(vars(source) | others)


Item = TypeVar("Item", bound=BaseModel)


class ListPage(ResponseModel, Generic[Item]):
    """A page of a list; ``next_cursor`` asks for the one after it, and is null on the last."""

    next_cursor: str | None
    items: tuple[Item, ...]
