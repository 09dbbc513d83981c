"""How each hospital trains in one round, and what its learning rate does over all of them."""

from typing import Annotated, Literal, Self

from pydantic import Field, StringConstraints, model_validator

from contracts.part import SpecModel

Steps = Annotated[int, Field(ge=1, le=100_000)]
TrainerName = Annotated[str, StringConstraints(pattern=r"^[a-z0-9][a-z0-9_.\-]{0,63}$")]
BUILTIN_TRAINER = "builtin"


class Schedule(SpecModel):
    """The learning rate over the whole task: from 0 up in ``warmup_steps``, then by ``shape``.

    ``cosine`` and ``linear`` come down to a tenth of the rate in ``rounds`` rounds, and stay there.
    """

    warmup_steps: Annotated[int, Field(ge=0, le=100_000)] = 0
    shape: Literal["constant", "cosine", "linear"] = "constant"
    rounds: Annotated[int, Field(ge=1, le=100_000)] | None = None

    @model_validator(mode="after")
    def _check_rounds(self) -> Self:
        if (self.rounds is None) != (self.shape == "constant"):
            raise ValueError("the shapes cosine and linear need rounds, and constant has none")
        return self


class Training(SpecModel):
    """AdamW (arXiv:1711.05101), from the parent's values and without a memory of earlier rounds.

    ``trainer`` is ``builtin`` or the name of training code that the hospitals have installed
    (``tier_local.training.trainers``). ``micro_batch_size`` of a batch are computed at a time, and
    ``gradient_checkpointing`` computes blocks a second time instead of keeping what they gave: both save memory and
    change no result but by rounding.
    """

    trainer: TrainerName = BUILTIN_TRAINER
    steps: Steps
    batch_size: Annotated[int, Field(ge=1, le=4096)]
    micro_batch_size: Annotated[int, Field(ge=1, le=4096)] | None = None
    learning_rate: Annotated[float, Field(gt=0, le=1)]
    schedule: Schedule = Schedule()
    weight_decay: Annotated[float, Field(ge=0, le=1)] = 0.0
    max_grad_norm: Annotated[float, Field(gt=0, le=1000)] = 1.0
    gradient_checkpointing: bool = False
    seed: Annotated[int, Field(ge=0, lt=1 << 32)]
