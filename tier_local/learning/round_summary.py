"""The record of a simulated round that a run stores and prints."""

from collections.abc import Iterable
from statistics import fmean

from pydantic import BaseModel, ConfigDict, Field

from contracts.api.alerts import QualityAlert
from contracts.api.rounds import VoterMetric


class RoundSummary(BaseModel):
    """What happened in one round.

    Attributes:
        round: The round's number, from 1.
        outcome: The phase in which it ended; `final` if it changed the model.
        model_digest: The model after the round.
        proposals: What became of each network's proposal, such as `accepted`.
        losses_before_nats: Each voter's validation loss before the round. Empty in a task without scores.
        losses_after_nats: The same after it.
        improvement_micronats: The improvement that the votes established, if any.
        voter_metric: The new model's metric on probe or held-out records, if the round has produced one.
        alert: Why a private task should not go on after this round.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", ser_json_inf_nan="strings")

    round: int
    outcome: str
    model_digest: str
    proposals: dict[str, str]
    losses_before_nats: dict[str, float]
    losses_after_nats: dict[str, float]
    improvement_micronats: int | None
    voter_metric: VoterMetric | None = None
    alert: QualityAlert | None = Field(None, exclude_if=lambda value: value is None)

    def __str__(self) -> str:
        accepted = list(self.proposals.values()).count("accepted")
        text = f"round {self.round}: {self.outcome}, {accepted} of {len(self.proposals)} proposals accepted"
        if self.outcome == "rejected" and accepted == len(self.proposals):
            return f"{text}, but too many voters found their aggregate worse than the last model"
        metric = self.voter_metric
        records = "probe" if metric and metric.source == "probes" else "validation"
        if self.losses_before_nats and self.losses_after_nats:
            before, after = fmean(self.losses_before_nats.values()), fmean(self.losses_after_nats.values())
            text += f", {records} loss {before:.3f} -> {after:.3f} nats"
        return f"{text}, {records} {metric}" if metric else text


def collect_losses(rounds: Iterable[RoundSummary]) -> dict[str, dict[int, float]]:
    """Return each network's validation loss by round, where round 0 is the initial adapter."""
    curves: dict[str, dict[int, float]] = {}
    for each in rounds:
        for number, losses in enumerate([each.losses_before_nats, each.losses_after_nats], each.round - 1):
            for network, loss in losses.items():
                curves.setdefault(network, {}).setdefault(number, loss)
    return curves
