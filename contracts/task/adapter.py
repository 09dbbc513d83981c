"""What is trained on top of the base model: the methods that PEFT resumes exactly, and full fine-tuning."""

from typing import Annotated, Literal

from pydantic import Field, StringConstraints

from contracts.part import SpecModel

TargetModules = (
    Literal["all_linear"]
    | Annotated[
        tuple[Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9_.]{1,100}$")], ...],
        Field(min_length=1, max_length=64),
    ]
)
"""``all_linear``: every linear layer of a block. Else the ends of modules' names, such as ``q_proj``."""

LayerIndices = (
    Literal["all"]
    | Annotated[tuple[Annotated[int, Field(ge=0, lt=4096)], ...], Field(min_length=1, max_length=4096)]
)
"""The model's blocks, counted from 0 at the embedding."""


class Lora(SpecModel):
    """LoRA (arXiv:2106.09685); ``rslora`` scales by the root of the rank (arXiv:2312.03732).

    ``dora`` trains the length of the weights' columns apart from their direction (arXiv:2402.09353).
    """

    method: Literal["lora", "rslora", "dora"]
    rank: Annotated[int, Field(ge=1, le=512)]
    alpha: Annotated[float, Field(gt=0, le=4096)]
    target_modules: TargetModules = "all_linear"
    layers_to_transform: LayerIndices = "all"


class Ia3(SpecModel):
    """IA³ (arXiv:2205.05638): a factor for each key, value and inner unit of the feed-forward layers."""

    method: Literal["ia3"]
    layers_to_transform: LayerIndices = "all"


class PromptTuning(SpecModel):
    """Prompt tuning (arXiv:2104.08691): learnt embeddings in front of every record."""

    method: Literal["prompt_tuning"]
    num_virtual_tokens: Annotated[int, Field(ge=1, le=512)]


class PrefixTuning(SpecModel):
    """Prefix tuning (arXiv:2101.00190) without its projection: learnt keys and values for every block."""

    method: Literal["prefix_tuning"]
    num_virtual_tokens: Annotated[int, Field(ge=1, le=512)]


class FullFineTuning(SpecModel):
    """All weights are trained; what travels is their difference to the base model."""

    method: Literal["full"]


Adapter = Annotated[Lora | Ia3 | PromptTuning | PrefixTuning | FullFineTuning, Field(discriminator="method")]
