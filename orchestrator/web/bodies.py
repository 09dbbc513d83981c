"""What the bodies of requests are made of; each body stands beside its route."""

from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field

Float = Annotated[float, Field(strict=True, allow_inf_nan=False)]
NoNullBytes = Field(pattern=r"^[^\x00]*$")
"""Text as every database takes it: PostgreSQL keeps none with a null character."""


class Body(BaseModel):
    """Any body; a field that it does not have is refused."""

    model_config = ConfigDict(extra="forbid", frozen=True)
