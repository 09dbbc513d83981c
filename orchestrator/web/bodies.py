"""Base class and field types for request bodies, which are defined next to their routes."""

from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field

Float = Annotated[float, Field(strict=True, allow_inf_nan=False)]
NoNullBytes = Field(pattern=r"^[^\x00]*$")
"""Rejects the null character, which PostgreSQL cannot store in text."""


class Body(BaseModel):
    """Base class of request bodies. Unknown fields are rejected."""

    model_config = ConfigDict(extra="forbid", frozen=True)
