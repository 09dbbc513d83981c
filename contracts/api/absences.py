"""Schemas for nodes that were drawn for a round but did not take part."""

from typing import Literal

from pydantic import field_validator

from contracts.api.base import ResponseModel
from contracts.protocol.absence import AbsenceReason
from contracts.protocol.phase import Phase

WorkingPhase = Literal["training", "opening", "committing", "revealing", "attesting"]


class AbsenceResponse(ResponseModel):
    """A node that missed a phase, or that currently cannot complete it.

    `explanation` and `advice` are human-readable. `reason` and `since_unix_s` are null if the round
    coordinator reported no cause.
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
    """The absences of one round, ordered by phase."""

    items: tuple[AbsenceResponse, ...]
