"""Base model for the sections of a task spec."""

from pydantic import BaseModel, ConfigDict


class SpecModel(BaseModel):
    """Immutable, strict pydantic model: unknown fields and type coercion are rejected.

    Fields left at their default are not part of the spec's digest. A default must therefore never change:
    existing specs would change their meaning but keep their digest.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True, allow_inf_nan=False)
