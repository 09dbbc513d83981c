"""A round's improvement of the validation loss, derived from the voters' attestations.

An attestation's score is loss(parent) − loss(aggregate) on the voter's held-out examples, so positive is
better. Voters never publish the losses themselves.
"""

from collections.abc import Collection
from dataclasses import dataclass
from statistics import median

from contracts.protocol.phase import Phase
from contracts.protocol.settlement import decide_outcome, is_majority


@dataclass(frozen=True)
class RoundImprovement:
    """The median and range of a played round's scores; None if it was rejected before any attestation."""

    round: int
    is_rejected: bool
    median_micronats: int | None = None
    min_micronats: int | None = None
    max_micronats: int | None = None

    @property
    def improvement_micronats(self) -> int:
        """How much the task's model improved: the median, or 0 if the round was rejected."""
        return 0 if self.is_rejected or self.median_micronats is None else self.median_micronats


def compute_improvement(
    round_number: int, attestations: Collection[tuple[str, int]], voters: int
) -> RoundImprovement:
    """Summarise the scores of the aggregate that a majority of the drawn voters attested.

    Args:
        round_number: A final or rejected round.
        attestations: The aggregate's digest and its score in micronats, per voter that attested.
        voters: The number of drawn voters.
    """
    is_rejected = decide_outcome(attestations, voters)[0] is not Phase.FINAL
    for digest in {digest for digest, _ in attestations}:
        scores = [score for attested, score in attestations if attested == digest]
        if is_majority(len(scores), voters):
            return RoundImprovement(round_number, is_rejected, int(median(scores)), min(scores), max(scores))
    return RoundImprovement(round_number, is_rejected)
