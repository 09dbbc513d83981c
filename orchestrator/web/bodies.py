"""Base class and field types for request bodies, which are defined next to their routes."""

from typing import Any

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    ValidationError,
    ValidatorFunctionWrapHandler,
    WrapValidator,
)

NoNullBytes = Field(pattern=r"^[^\x00]*$")
"""Rejects the null character, which PostgreSQL cannot store in text."""
_MAX_ERRORS = 1000


def _limit_errors(value: Any, validate: ValidatorFunctionWrapHandler) -> Any:
    try:
        return validate(value)
    except ValidationError as error:
        if error.error_count() > _MAX_ERRORS:
            raise ValueError(f"{error.error_count()} values are invalid") from None
        raise


FewErrors = WrapValidator(_limit_errors)
"""Only counts the errors of a large body that has very many, because listing them would take seconds."""


class Body(BaseModel):
    """Base class of request bodies. Unknown fields are rejected."""

    model_config = ConfigDict(extra="forbid", frozen=True)
