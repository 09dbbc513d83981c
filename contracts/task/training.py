"""The training section of a task spec: local optimiser settings and the learning rate schedule."""

from typing import Annotated, Literal, Self

from pydantic import Field, StringConstraints, model_validator

from contracts.spec_model import SpecModel

Steps = Annotated[int, Field(ge=1, le=100_000)]
TrainerName = Annotated[str, StringConstraints(pattern=r"^[a-z0-9][a-z0-9_.\-]{0,63}$")]
BUILTIN_TRAINER = "builtin"


class Schedule(SpecModel):
    """Learning rate schedule over the whole task: warmup from 0 over ``warmup_steps``, then ``shape``.

    ``cosine`` and ``linear`` decay to 10% of the learning rate over ``rounds`` rounds and stay there.
    """

    warmup_steps: Annotated[int, Field(ge=0, le=100_000)] = 0
    shape: Literal["constant", "cosine", "linear"] = "constant"
    rounds: Annotated[int, Field(ge=1, le=100_000)] | None = None

    @model_validator(mode="after")
    def _check_rounds(self) -> Self:
        if (self.rounds is None) != (self.shape == "constant"):
            raise ValueError("set rounds for the shapes cosine and linear, and omit it for constant")
        return self


class Training(SpecModel):
    """Local training with AdamW (arXiv:1711.05101). Each round starts with fresh optimiser state.

    ``trainer`` is ``builtin`` or the name of a trainer that the hospitals have installed (see
    ``tier_local.training.trainers``). ``micro_batch_size`` (gradient accumulation) and
    ``gradient_checkpointing`` save memory and affect the result only through rounding.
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
