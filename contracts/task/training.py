"""The training section of a task spec: the amount of work, the optimiser and its schedule."""

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from operator import not_
from typing import Annotated, Literal, Self

from pydantic import Field, StringConstraints, ValidationInfo, field_validator, model_validator

from contracts.protocol.terms import DEFAULT_ROUNDS
from contracts.spec_model import SpecModel
from contracts.task.tags import Tags

Steps = Annotated[int, Field(ge=1, le=100_000)]
TrainerName = Annotated[str, StringConstraints(pattern=r"^[a-z0-9][a-z0-9_.\-]{0,63}$")]
TrainerArgument = Annotated[str, StringConstraints(pattern=r"^[^\x00-\x1f\x7f]*$", max_length=200)]
BUILTIN_TRAINER = "builtin"
MIN_MASKING_SITES = 3
"""With two sites, each could subtract its own update from the sum."""
PLACEHOLDER = re.compile(r"\{([a-z_]+)\}")
PLACEHOLDERS = (
    *("records", "valid", "examples", "model", "scratch"),
    *("steps", "batch_size", "learning_rate", "seed"),
)
PeerWorkflow = Literal["cyclic", "swarm"]
"""The workflows in which a hospital sees another one's update."""
_MIN_REPEATED_RATE = 8e-5
"""At this rate, five passes leaked little more than one at the drafted rate (ADR 0136)."""
_MIN_LR_RATIO = 0.1
_DECAY_FRACTION = 1 / 3


class Schedule(SpecModel):
    """Learning rate schedule over the whole task: warmup from 0 over ``warmup_steps``, then ``shape``.

    Every shape but ``constant`` decays to 10% of the learning rate over ``rounds`` rounds and stays there.
    ``warmup_stable_decay`` holds the rate, and lowers it linearly in the last third (arXiv:2405.18392).

    A fresh Adam optimiser moves every weight by the full learning rate, however small its gradient. The first
    ``restart_warmup_steps`` of a fresh optimiser are therefore shorter, as in ReLoRA (arXiv:2307.05695).
    """

    warmup_steps: Annotated[int, Field(ge=0, le=100_000)] = 0
    """The steps of linear warm-up at the start of the task."""
    # Few, so that a task cannot use them to hide a tiny learning rate from a hospital's review.
    restart_warmup_steps: Annotated[int, Field(ge=0, le=5)] = 0
    """The shortened first steps of a new optimiser. With 3, they have ¼, ½ and ¾ of the rate."""
    shape: Literal["constant", "cosine", "linear", "warmup_stable_decay"] = "constant"
    """The decay after the warm-up, to 10% of the peak. ``warmup_stable_decay`` falls in the last third."""
    rounds: Annotated[int, Field(ge=1, le=100_000)] | None = None
    """The rounds until the decay ends, and of a ``single_pass``. A draft's ``rounds`` sets it."""

    @model_validator(mode="after")
    def _check_rounds(self) -> Self:
        if self.rounds is None and self.shape != "constant":
            raise ValueError("set rounds for a shape that decays")
        return self

    def starts_at_peak(self, round_number: int) -> bool:
        """Return whether the learning rate has not begun to fall when a round, counted from 1, starts."""
        return self.rounds is None or self.compute_decay((round_number - 1) / self.rounds) == 1

    def compute_decay(self, fraction: float) -> float:
        """Return the learning rate as a share of its peak, after this fraction of a decaying schedule."""
        fraction = 0.0 if self.shape == "constant" else min(1.0, fraction)
        if self.shape == "cosine":
            decay = (1 + math.cos(math.pi * fraction)) / 2
        else:
            decay = min(1.0, (1 - fraction) / (1 if self.shape == "linear" else _DECAY_FRACTION))
        return _MIN_LR_RATIO + (1 - _MIN_LR_RATIO) * decay


@dataclass(frozen=True)
class StepRange:
    """The optimiser steps of one inner round: from ``start`` to ``stop``, of the round's ``total``."""

    start: int
    stop: int
    total: int

    def __len__(self) -> int:
        return self.stop - self.start


class Training(SpecModel):
    """Local training with AdamW (arXiv:1711.05101).

    ``TaskSpec.keeps_optimizer`` says whether a site's optimiser lasts for the whole task.

    Each site divides a batch into micro-batches that fit its memory; ``micro_batch_size`` is only an upper
    limit for them. Like ``gradient_checkpointing``, they affect the result only through rounding, unless the
    model has batch normalization.

    Attributes:
        trainer: ``builtin``, or the name of a trainer in the task's plugin.
        trainer_args: That trainer's arguments, which may contain placeholders such as ``{records}``.
        trainer_key_prefix: Precedes the name of each tensor that this trainer gets, such as ``model.``.
        workflow: How a network combines its sites' work. With ``fedavg`` its server averages. With ``cyclic``
            the sites train one after the other. With ``swarm`` they take turns at averaging.
        secure_aggregation: Mask the sites' updates and votes, so that the network's server sees only their
            sums. Every network then needs at least three sites.
        steps: Optimiser steps per site and round. With ``epochs``, this is the upper limit.
        epochs: Passes over a site's examples per round, so that small sites take fewer steps.
        single_pass: Against memorization without differential privacy: a site's order of examples continues
            from round to round, and one that makes n passes divides the rate by n², to no less than 0.00008.
        inner_rounds: How often a network averages its sites' adapters per round. The steps are divided
            evenly among the inner rounds.
        min_inner_steps: ``epochs`` never shortens an inner round below this, because an update made of very
            few gradients reveals their examples to the network's server.
        gradient_averaging: Make every step an inner round, in which the sites send the gradient of one batch
            and the network's server runs the optimiser, whose state lasts for the round. All sites then take
            the steps of a site of average size. Without differential privacy, each hospital's policy must
            allow this. With it, hospitals that rely on each other share one noise.
        site_weights: Whether a network weights the sites equally, or by their capped number of examples; with
            differential privacy, by their noisy number of patients.
        averages_label_shares: A table's adapter also holds the labels' frequencies, which its logits follow.
            Each site sets its own, and averaging pools them. With differential privacy, it counts with noise.
        start_at_label_counts: Before its first step from the initial adapter, a site moves a classifier's
            bias to its own frequencies of the labels. For the models that cannot average them.
        pools_intercepts: Weight the members' intercepts by their sizes, without the cap. A draft sets it for
            a regression, survival or two labels. An intercept is the last layer's bias and the means of its
            rows. In a language model, it is B's first column, which gradient averaging also trains faster.
        adam_epsilon: Gradients well below this give steps in proportion to their size, as in SGD.
        batch_size: Examples per step. With differential privacy, it only states the expected batch.
        micro_batch_size: An upper limit on the examples per pass. Within it, each site chooses.
        learning_rate: The peak learning rate.
        weight_decay: AdamW's weight decay.
        max_grad_norm: The norm to which gradients are clipped; with differential privacy, each patient's.
        gradient_checkpointing: Recompute activations to save memory, on a CPU or with FSDP. Otherwise a site
            does so only when it must.
        seed: Seeds the initial adapter and the order of batches.
    """

    trainer: TrainerName = BUILTIN_TRAINER
    trainer_args: Annotated[tuple[TrainerArgument, ...], Field(max_length=64)] = ()
    trainer_key_prefix: Annotated[str, StringConstraints(pattern=r"^([A-Za-z0-9_]+\.)*$", max_length=200)] = (
        ""
    )
    workflow: Literal["fedavg", PeerWorkflow] = "fedavg"
    secure_aggregation: bool = False
    steps: Steps
    epochs: Annotated[float, Field(gt=0, le=1000)] | None = None
    single_pass: bool = Field(False, exclude_if=not_)
    inner_rounds: Annotated[int, Field(ge=1, le=100)] = 1
    min_inner_steps: Steps = 10
    gradient_averaging: bool = False
    site_weights: Literal["examples", "equal"] = "examples"
    averages_label_shares: bool = Field(False, exclude_if=not_)
    start_at_label_counts: bool = Field(False, exclude_if=not_)
    pools_intercepts: bool = Field(False, exclude_if=not_)
    batch_size: Annotated[int, Field(ge=1, le=4096)]
    micro_batch_size: Annotated[int, Field(ge=1, le=4096)] | None = None
    learning_rate: Annotated[float, Field(gt=0, le=1)]
    schedule: Schedule = Schedule()
    weight_decay: Annotated[float, Field(ge=0, le=1)] = 0.0
    adam_epsilon: Annotated[float, Field(ge=1e-8, le=1)] = 1e-8
    max_grad_norm: Annotated[float, Field(gt=0, le=1000)] = 1.0
    gradient_checkpointing: bool = False
    seed: Annotated[int, Field(ge=0, lt=1 << 32)]

    @property
    def counts_labels(self) -> bool:
        """Whether sites put their own frequencies of the labels into the model."""
        return self.averages_label_shares or self.start_at_label_counts

    @field_validator("trainer_args")
    @classmethod
    def _check_trainer_args(cls, args: tuple[str, ...], info: ValidationInfo) -> tuple[str, ...]:
        if args and info.data.get("trainer") == BUILTIN_TRAINER:
            raise ValueError("the built-in trainer takes none")
        if unknown := set(PLACEHOLDER.findall(" ".join(args))).difference(PLACEHOLDERS):
            raise ValueError(f"{{{min(unknown)}}} is not one of the placeholders: {', '.join(PLACEHOLDERS)}")
        return args

    @field_validator("inner_rounds")
    @classmethod
    def _check_inner_rounds(cls, inner_rounds: int, info: ValidationInfo) -> int:
        if inner_rounds > info.data.get("steps", inner_rounds):
            raise ValueError("must not exceed steps, which are divided among the inner rounds")
        return inner_rounds

    @property
    def max_inner_rounds(self) -> int:
        """The maximum number of updates or gradients that a site sends to its network's server per round."""
        return self.steps if self.gradient_averaging else self.inner_rounds

    def count_required_sites(self, sites: int) -> int:
        """Return how many of a network's `sites` the workflow itself needs in a round."""
        if self.workflow == "swarm":
            return sites
        return min(sites, MIN_MASKING_SITES if self.secure_aggregation else 1)

    def count_steps(self, examples: int) -> int:
        """Return the optimiser steps that a site with this many examples takes in a whole round."""
        if self.epochs is None:
            return self.steps
        return min(
            self.steps, max(self.count_epoch_steps(examples), self.inner_rounds * self.min_inner_steps)
        )

    def count_epoch_steps(self, examples: int) -> int:
        """Return the steps that ``epochs`` asks for, before any limit; 0 if it is not set."""
        return math.floor((self.epochs or 0) * max(1.0, examples / self.batch_size))

    def compute_rate_share(self, examples: int, steps: int) -> float:
        """Return what `single_pass` leaves of the learning rate at a site with these steps per round."""
        passes = (self.schedule.rounds or DEFAULT_ROUNDS) * max(1, steps) / max(1, examples / self.batch_size)
        share = max(1 / passes**2, _MIN_REPEATED_RATE / self.learning_rate)
        return min(1.0, share) if self.single_pass else 1.0

    def select_steps(self, examples: int, inner_round: int) -> StepRange:
        """Return the range of a round's optimiser steps that a site takes in one inner round.

        An inner round is one cycle of training and averaging among a network's hospitals. With gradient
        averaging it is one step, and the total is the upper limit, because the server decides when to stop.

        Args:
            examples: The site's number of training examples.
            inner_round: The inner round's number, counted from 1.
        """
        if self.gradient_averaging:
            return StepRange(inner_round - 1, inner_round, self.steps)
        total = self.count_steps(examples)
        start, stop = (total * number // self.inner_rounds for number in (inner_round - 1, inner_round))
        return StepRange(start, stop, total)


def has_intercept(tags: Tags, *, has_labels: bool, freezes_a: bool) -> bool:
    """Return whether a kind and an adapter allow `pools_intercepts`."""
    return (has_labels and freezes_a) if tags.generates_text else (has_labels or tags.is_tabular)


def can_average_shares(tags: Tags, training: Mapping[str, object], *, is_private: bool) -> bool:
    """Return whether a kind and some training settings allow `averages_label_shares`."""
    # A cycle would end with the last site's frequencies, and a plain gradient has no room for any.
    is_averaged = training.get("workflow") != "cyclic" and (
        is_private or not training.get("gradient_averaging")
    )
    return tags.is_tabular and is_averaged and training.get("trainer", BUILTIN_TRAINER) == BUILTIN_TRAINER
