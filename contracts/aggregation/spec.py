"""Task spec models for the aggregation rules.

Every numeric parameter is an integer with its unit in its name, so that a spec has one canonical form and
every machine starts from the same number. ``contribution`` maps each rule to the function that runs it and
documents its behaviour below ``min_contributions``. That case is common, because proposals can be refused.
"""

from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from contracts.spec_model import SpecModel

MAX_CONTRIBUTIONS = 16
"""Maximum number of proposers in a round; equals ``contracts.protocol.messages.MAX_PROPOSERS``."""
MILLION = 1_000_000
_DEFAULT_RIDGE_MILLIONTHS = 50_000

Weights = Literal["equal", "size"]
"""The weighting of contributions: equal, or by their networks' sizes; see ``weights``."""

AggregationSpace = Literal["factors", "updates"]
"""What is averaged and compared: the stored tensors, or the LoRA updates B · A."""

COORDINATE_WISE_RULES = ("coordinate_median", "trimmed_mean")
"""These sort the stored values, so a task cannot use them in the space ``updates``."""

Millionths = Annotated[int, Field(ge=1, le=1_000 * MILLION)]


class _Rule(SpecModel):
    space: AggregationSpace = "factors"
    """What is combined: the stored tensors, or LoRA's products B · A."""
    ridge_millionths: Annotated[int, Field(ge=0, le=MILLION)] = _DEFAULT_RIDGE_MILLIONTHS
    """In the ``updates`` space, how strongly the refitted A is pulled towards the parent's."""

    @model_validator(mode="after")
    def _check_ridge(self) -> Self:
        if self.space == "factors" and self.ridge_millionths != _DEFAULT_RIDGE_MILLIONTHS:
            raise ValueError('ridge_millionths applies only to the space "updates"')
        return self

    @property
    def min_contributions(self) -> int:
        """The number of contributions needed for the rule's robustness guarantee."""
        return 1

    @property
    def imputes(self) -> bool:
        """Whether a value that one contribution left unchanged follows the others; see ``imputed_mean``."""
        return isinstance(self, WeightedMean) and self.space == "factors"


class Mean(_Rule):
    """The unweighted mean."""

    rule: Literal["mean"]


class WeightedMean(_Rule):
    """The mean, weighted by the networks' sizes."""

    rule: Literal["weighted_mean"]


class CoordinateMedian(_Rule):
    """The median of each coordinate."""

    rule: Literal["coordinate_median"]


class TrimmedMean(_Rule):
    """The mean of each coordinate without its ``trim`` smallest and ``trim`` largest values."""

    rule: Literal["trimmed_mean"]
    trim: Annotated[int, Field(ge=1, le=(MAX_CONTRIBUTIONS - 1) // 2)]
    """Values to drop at each end."""

    @property
    def min_contributions(self) -> int:
        """The number of adapters needed so that one value remains after trimming ``trim`` from each end."""
        return 2 * self.trim + 1


class NormClippedMean(_Rule):
    """The mean of the changes from the parent, each clipped to a maximum L2 norm."""

    rule: Literal["norm_clipped_mean"]
    max_norm_millionths: Annotated[int, Field(ge=1, le=1_000_000 * MILLION)]
    """The longest that a change from the parent can be."""
    weights: Weights = "equal"
    """With ``size``, proposals are weighted as by ``weighted_mean``."""


class Krum(_Rule):
    """Selects the one contribution that is closest to its neighbours."""

    rule: Literal["krum"]
    byzantine: Annotated[int, Field(ge=0, le=(MAX_CONTRIBUTIONS - 3) // 2)]
    """Number of malicious contributions to tolerate."""

    @property
    def min_contributions(self) -> int:
        """The number of adapters needed for Krum to tolerate ``byzantine`` malicious ones."""
        return 2 * self.byzantine + 3


class MultiKrum(_Rule):
    """The mean of the ``keep`` contributions that Krum ranks best."""

    rule: Literal["multi_krum"]
    byzantine: Annotated[int, Field(ge=0, le=(MAX_CONTRIBUTIONS - 3) // 2)]
    """Number of malicious contributions to tolerate."""
    keep: Annotated[int, Field(ge=1, le=MAX_CONTRIBUTIONS)]
    """Number of contributions to average."""
    weights: Weights = "equal"
    """With ``size``, proposals are weighted as by ``weighted_mean``."""

    @model_validator(mode="after")
    def _check_keep(self) -> Self:
        if self.keep + self.byzantine > MAX_CONTRIBUTIONS:
            raise ValueError(
                f"keep + byzantine must be at most {MAX_CONTRIBUTIONS}, the limit on proposals per round"
            )
        return self

    @property
    def min_contributions(self) -> int:
        """The number of adapters needed to select ``keep`` despite ``byzantine`` malicious ones."""
        return max(2 * self.byzantine + 3, self.keep + self.byzantine)


class GeometricMedian(_Rule):
    """The point that minimizes the weighted sum of L2 distances, by a fixed number of Weiszfeld steps."""

    rule: Literal["geometric_median"]
    iterations: Annotated[int, Field(ge=1, le=64)]
    """Number of Weiszfeld steps."""
    smoothing_millionths: Millionths
    """Lower limit on distances, in millionths of a parameter unit."""
    weights: Weights = "equal"
    """With ``size``, proposals are weighted as by ``weighted_mean``."""
    clip_to_median: bool = False
    """First clip each change from the parent to the lower median of their norms."""


class ClosestMajority(_Rule):
    """The mean of the majority of changes that agree most in direction, each clipped to the median norm."""

    rule: Literal["closest_majority"]

    @property
    def min_contributions(self) -> int:
        """The number of adapters needed so that one can be left out."""
        return 3


AggregationRule = Annotated[
    Mean
    | WeightedMean
    | CoordinateMedian
    | TrimmedMean
    | NormClippedMean
    | Krum
    | MultiKrum
    | GeometricMedian
    | ClosestMajority,
    Field(discriminator="rule"),
]


def get_weighting(rule: AggregationRule) -> Weights:
    """Return how ``rule`` weights contributions; ``equal`` for rules without weights."""
    match rule:
        case WeightedMean():
            return "size"
        case NormClippedMean() | MultiKrum() | GeometricMedian():
            return rule.weights
        case _:
            return "equal"
