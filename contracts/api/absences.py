"""Who did not take part in a round."""

from typing import Literal

from pydantic import field_validator

from contracts.api.base import ResponseModel
from contracts.protocol.absence import AbsenceReason
from contracts.protocol.phase import Phase

WorkingPhase = Literal["training", "opening", "committing", "revealing", "attesting"]


class AbsenceResponse(ResponseModel):
    """A node that did not hand in what a phase asked of it, or cannot at the moment.

    ``explanation`` and ``advice`` are for people. ``reason`` and ``since_unix_s`` are null where the coordinator noted
    nothing.
    """

    node: str
    phase: WorkingPhase
    reason: AbsenceReason | None
    since_unix_s: int | None
    explanation: str
    advice: str

    @field_validator("phase", mode="before")
    @classmethod
    def _phase_by_name(cls, value: object) -> object:
        return value.label if isinstance(value, Phase) else value


class AbsenceList(ResponseModel):
    """Who did not take part in a round, by phase."""

    items: tuple[AbsenceResponse, ...]
