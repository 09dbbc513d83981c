"""`run.json`: what a run's folder says about itself, beside its spec and its models."""

from operator import not_
from pathlib import Path
from typing import Self, TypeVar

from pydantic import BaseModel, ConfigDict, Field, FiniteFloat, ValidationError

from contracts.sanitize import describe_validation_error
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_input
from tier_local.learning.evaluation.calibration import Calibration
from tier_local.learning.evaluation.results import FEDERATED, SHARED
from tier_local.learning.round_summary import RoundSummary
from tier_local.learning.training.saved_adapter import find_task_folder

RUN_FILE = "run.json"
UNFINISHED_WARNING = "the run is unfinished"
NO_NOISE_WARNING = "the run has no privacy: it trained with --no-noise, so the task's ε does not hold"
_ModelT = TypeVar("_ModelT", bound=BaseModel)


class Owner(BaseModel):
    """The hospital whose own models a run holds, the offsets that it adds to their logits, and its choice."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    name: str
    label_offsets: list[FiniteFloat] | None
    default_adapter: str = SHARED

    @property
    def calibration(self) -> Calibration | None:
        """The offsets, if there are any."""
        return None if self.label_offsets is None else Calibration(offsets=tuple(self.label_offsets))


class RunFile(BaseModel):
    """The contents of `run.json`. See `Run.create`."""

    model_config = ConfigDict(extra="forbid", ser_json_inf_nan="strings")

    columns: dict[str, str] = {}
    relaxed_rules: tuple[str, ...] = ()
    adapters: list[str] = []
    rounds: list[RoundSummary] = []
    owner: Owner | None = None
    unfinished_rounds: int | None = Field(None, exclude_if=not_)
    omits_noise: bool = Field(False, exclude_if=not_)

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Read a run's file. A download from a hub has none, and holds only the federated model."""
        file = folder / RUN_FILE
        return read_json(cls, file, "the run") if file.exists() else cls(adapters=[FEDERATED])

    def list_warnings(self) -> list[str]:
        """Say why the run's model is not what its task describes."""
        warnings = [NO_NOISE_WARNING] if self.omits_noise else []
        if self.unfinished_rounds is not None:
            warnings.append(
                f"{UNFINISHED_WARNING}, with {len(self.rounds)} of {self.unfinished_rounds} round(s) played; "
                "unless it is still running, repeat its `simulate` command to resume it"
            )
        return warnings


def list_run_warnings(adapter_file: Path) -> list[str]:
    """Return the warnings of the run that an adapter is from, if it is from one."""
    return RunFile.read(folder).list_warnings() if (folder := find_task_folder(adapter_file)) else []


def read_json(model: type[_ModelT], file: Path, what: str) -> _ModelT:
    """Parse one of a run's JSON files, which `what` names in an `InvalidInputError`."""
    try:
        return model.model_validate_json(read_input(file, what))
    except ValidationError as error:
        raise InvalidInputError(f"{file}: {describe_validation_error(error)}") from None
