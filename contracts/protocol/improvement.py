"""A round's improvement of the validation loss, derived from the voters' attestations.

An attestation's score is loss(parent) − loss(aggregate) on the voter's records, so positive is better.
Until the learning rate falls, a small rise counts as 0. Voters never publish the losses themselves.
"""

from collections.abc import Collection
from dataclasses import dataclass
from statistics import median

from contracts.protocol.phase import Phase
from contracts.protocol.settlement import decide_outcome, find_majority_digest


@dataclass(frozen=True)
class RoundImprovement:
    """The median and range of the validation loss decreases that voters reported for a round.

    The three ``*_micronats`` fields are None if no majority of the voters attested the same aggregate, as in
    a round that was rejected before any attestation.
    """

    round: int
    is_rejected: bool
    median_micronats: int | None = None
    min_micronats: int | None = None
    max_micronats: int | None = None

    @property
    def improvement_micronats(self) -> int:
        """The round's decrease in validation loss: the voters' median, or 0 if it was rejected."""
        return 0 if self.is_rejected or self.median_micronats is None else self.median_micronats


def compute_improvement(
    round_number: int, attestations: Collection[tuple[str, int]], voters: int
) -> RoundImprovement:
    """Return the median and range of the validation loss decreases that a round's voters reported.

    Each voter signs (attests) the digest of the aggregated adapter, with the decrease as its score. Only the
    scores for a digest that a majority signed count; without one, the median and range are None.

    Args:
        round_number: A final or rejected round.
        attestations: The aggregate's digest and its score in micronats, per voter that attested.
        voters: The number of drawn voters.
    """
    is_rejected = decide_outcome(attestations, voters)[0] is not Phase.FINAL
    if (digest := find_majority_digest([each for each, _ in attestations], voters)) is None:
        return RoundImprovement(round_number, is_rejected)
    scores = [score for attested, score in attestations if attested == digest]
    return RoundImprovement(round_number, is_rejected, int(median(scores)), min(scores), max(scores))
