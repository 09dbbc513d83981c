"""Drafting a task of a `ModuleKind`: its columns, its options, and a trial on a sample."""

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Literal, Protocol

from pydantic import BaseModel, FiniteFloat

from contracts.errors import ProtocolError
from contracts.sanitize import sanitize_line
from contracts.task.data import ModuleData
from contracts.task.defaults import DraftSettings, merge_settings
from contracts.task.draft import Draft
from tier_local.common.errors import InvalidInputError, as_invalid_input
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.kinds.base import DraftRequest
from tier_local.learning.kinds.features import round_to_two_digits
from tier_local.learning.kinds.sample import Sample, parse_data

_TOLERANCE_SHARE = 0.05
"""The share of a naive prediction's loss by which an accepted proposal may raise the loss."""
_MIN_IMPROVEMENT_SHARE = 0.002

_Fields = Mapping[str, Any]


class _Kind(Protocol):
    """The methods of `ModuleKind` that a draft calls. That class imports this module."""

    defaults: Any
    options: Any
    _has_labels: ClassVar[bool]

    def __init__(self, data: ModuleData, model_folder: Path | None) -> None: ...

    @classmethod
    def check_task(cls, data: ModuleData, model_folder: Path | None) -> None: ...

    @classmethod
    def calibrate(cls, data: ModuleData, rows: Sequence[_Fields], model_folder: Path | None) -> _Fields: ...

    def _try_sample(
        self, draft: Draft, rows: Sequence[_Fields], rejected: Counter[str]
    ) -> tuple[float, bool]: ...


class Trial(BaseModel):
    """The result of trying a kind on a sample: the settings that the kind chooses, besides its columns.

    Attributes:
        options: The task's `data.options`.
        method: The adapter's method.
        training: The optimizer's settings, the epochs and the batch size.
        baseline_nats: The loss of a naive prediction.
        has_intercept: Whether the target is one number, and the model has a trained bias for it.
        rejected: The number of unusable records, by reason.
    """

    options: dict[str, Any]
    method: Literal["lora", "full"]
    training: dict[Literal["learning_rate", "adam_epsilon", "epochs", "batch_size"], int | FiniteFloat]
    baseline_nats: FiniteFloat = 0
    has_intercept: bool = False
    rejected: dict[str, int] = {}

    def apply(self, settings: DraftSettings) -> dict[str, Any]:
        """Return a draft's settings with the kind's choices."""
        data = settings["data"] | {"options": self.options}
        return merge_settings(settings, {"adapter": {"method": self.method}, "training": self.training}) | {
            "data": data
        }


class Drafter:
    """Drafts a task of a `ModuleKind`. `suggest` reads the files; only the other methods run the kind's code.

    Every method raises `InvalidInputError` if the data does not fit the kind.
    """

    def __init__(self, kind: type[_Kind], model_folder: Path | None) -> None:
        self._kind, self._model_folder = kind, model_folder

    def suggest(self, request: DraftRequest) -> DraftSettings:
        """Return the settings that suit a sample of the data."""
        if request.freeze_a:
            raise InvalidInputError("--freeze-a is for causal language models")
        inputs, targets, has_labels = self.describe_columns()
        sample = Sample(request, inputs, targets, has_labels=has_labels)
        options = sample.calibrate(partial(self.derive_options, sample.section))
        sampled = {"hospital_size": sample.records, "columns": sample.columns, "data": sample.section}
        trial = self.try_sample(
            merge_settings(request.settings, sampled),
            options,
            sample.rows,
            is_private_scratch=request.is_private and request.model_folder is None,
        )
        if request.settings.get("plugin"):
            # Its code has seen the rows since, and may have changed the options.
            sample.refuse_rare_values(trial.options, chosen=sample.section.get("options"))
        tried = Counter({reason: count // request.copies for reason, count in trial.rejected.items()})
        for reason, count in (sample.rejected + tried).most_common():
            request.warn(f"at least {count} record(s) would be rejected: {sanitize_line(reason)}")
        return trial.apply(sampled) | {
            "patients": sample.patients,
            "calibrated": trial.has_intercept or None,
            # That of a classifier follows the draft's training settings.
            "tolerance": None if has_labels else round_to_two_digits(_TOLERANCE_SHARE * trial.baseline_nats),
            "min_improvement": round_to_two_digits(_MIN_IMPROVEMENT_SHARE * trial.baseline_nats),
        }

    def describe_columns(self) -> tuple[Sequence[str] | None, Sequence[str], bool]:
        """Return the usual names of the input and the target column, and whether the target is a label."""
        return self._kind.defaults.inputs, self._kind.defaults.target, self._kind._has_labels

    def derive_options(self, section: DraftSettings, rows: Sequence[_Fields]) -> _Fields:
        """Check a draft's `data` section, and return the options that the kind derives from the rows."""
        self._kind.check_task(data := parse_data(section), self._model_folder)
        try:
            return self._kind.calibrate(data, rows, self._model_folder)
        except InvalidRecordError as error:
            raise InvalidInputError(f"the records do not fit {data.kind}: {error}") from None

    def try_sample(
        self, settings: DraftSettings, derived: _Fields, rows: Sequence[_Fields], *, is_private_scratch: bool
    ) -> Trial:
        """Set the kind up with the derived options and the user's, and run one backward pass on the rows."""
        options = {**(self._kind.defaults.private_options if is_private_scratch else {}), **derived}
        for key, value in parse_data(settings["data"]).options.items():
            is_table = isinstance(value, dict) and isinstance(options.get(key), dict)
            options[key] = options[key] | value if is_table else value
        kind = self._kind(parse_data(settings["data"] | {"options": options}), self._model_folder)
        # An instance can adapt them to its base model.
        defaults, rejected = kind.defaults, Counter[str]()
        rate = defaults.private_learning_rate if is_private_scratch else defaults.learning_rate
        trial = Trial(
            options=kind.options.model_dump(mode="json", exclude_none=True),
            method="lora" if defaults.use_lora else "full",
            training={"learning_rate": rate, "epochs": defaults.epochs, "batch_size": defaults.batch_size},
        )
        if defaults.adam_epsilon is not None and not is_private_scratch:
            trial.training["adam_epsilon"] = defaults.adam_epsilon
        with as_invalid_input(ProtocolError):
            draft = Draft.parse(trial.apply(settings))
            trial.baseline_nats, trial.has_intercept = kind._try_sample(draft, rows, rejected)
        trial.rejected = rejected
        return trial
