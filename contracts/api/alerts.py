"""The schema and the wording of a result of `contracts.quality`."""

from contracts.api.base import ResponseModel
from contracts.api.lifecycle import QUALITY_CAUSES, QualityCause
from contracts.api.rounds import VoterMetric

_ADVICE: dict[QualityCause, str] = {
    "work_refused": "Check that all hospitals code the labels and units alike, and that no network "
    "tampers with its updates.",
    "model_harmed": "Check that no network has swapped labels or other units, and that the learning rate is "
    "not too high.",
    "model_trivial": "Check that all hospitals code the labels alike, that the inputs predict the target, "
    "and that there are enough patients for the privacy noise.",
}


class QualityAlert(ResponseModel):
    """Why a private task should not go on after `round`. It pauses unless `rounds_left` is 0.

    `metric` is that of the latest model. If that is worse than an earlier one, `earlier_metric` is the result
    after `earlier_round`, where 0 is the initial adapter.
    """

    cause: QualityCause
    round: int
    rounds_left: int
    metric: VoterMetric | None = None
    earlier_round: int | None = None
    earlier_metric: VoterMetric | None = None

    def describe(self) -> str:
        """Return the cause, the figures and what to check, in English."""
        outcome = f"stopped with {self.rounds_left} round(s) left" if self.rounds_left else "ended badly"
        return f"Training {outcome}: {self}. {_ADVICE[self.cause]}"

    def __str__(self) -> str:
        text = f"after round {self.round}, {QUALITY_CAUSES[self.cause]}"
        if self.metric is None:
            return text
        if self.earlier_metric is None:
            return f"{text}: {self.metric}"
        when = f"after round {self.earlier_round}" if self.earlier_round else "at the start"
        return f"{text}: {self.metric}, but {self.earlier_metric.value:.3f} {when}"
