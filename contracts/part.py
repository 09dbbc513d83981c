"""What holds for every part of a task spec."""

from pydantic import BaseModel, ConfigDict


class SpecModel(BaseModel):
    """A part of a spec as somebody wrote it: no unknown fields, and no values that would be read as others.

    A field that was not written has its default and is in no digest. So a default never changes: specs
    that do not name the field would then mean something else under the same digest.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True, allow_inf_nan=False)
