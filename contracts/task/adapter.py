"""Fine-tuning methods: the PEFT methods that resume exactly from a file, and full fine-tuning."""

import math
from typing import Annotated, Literal, Self

from pydantic import Field, StringConstraints, model_validator

from contracts.spec_model import SpecModel

LM_HEAD = "lm_head"
"""Among the target modules, a causal language model's output head, whatever its architecture calls it."""

_ModuleName = Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9_.]{1,100}$")]

TargetModules = Literal["all_linear"] | Annotated[tuple[_ModuleName, ...], Field(min_length=1, max_length=64)]
"""``all_linear`` for a block's linear layers, or a list of it, ``lm_head`` and suffixes like ``q_proj``."""

LayerIndices = (
    Literal["all"]
    | Annotated[tuple[Annotated[int, Field(ge=0, lt=4096)], ...], Field(min_length=1, max_length=4096)]
)
"""``all``, or indices of transformer blocks; block 0 follows the embedding."""


class Lora(SpecModel):
    """LoRA (arXiv:2106.09685) and its variants.

    ``rslora`` scales by the square root of the rank (arXiv:2312.03732). ``dora`` trains the weights'
    magnitude separately from their direction (arXiv:2402.09353).

    ``trainable_token_indices`` also trains these tokens' rows in the embeddings and the output head of a
    causal language model: ``all``, or the ids of tokens that were added after pre-training.

    ``freeze_a`` trains only the B matrices (FFA-LoRA, arXiv:2403.12313), which suits differential privacy.
    """

    method: Literal["lora", "rslora", "dora"]
    rank: Annotated[int, Field(ge=1, le=512)]
    alpha: Annotated[float, Field(gt=0, le=4096)]
    target_modules: TargetModules = "all_linear"
    layers_to_transform: LayerIndices = "all"
    trainable_token_indices: Literal["all"] | tuple[Annotated[int, Field(ge=0, lt=1 << 24)], ...] = ()
    freeze_a: bool = False

    @property
    def scale(self) -> float:
        """The factor of the product B · A."""
        return self.alpha / (math.sqrt(self.rank) if self.method == "rslora" else self.rank)

    @property
    def adapts_head(self) -> bool:
        """Whether the output head has LoRA matrices."""
        return isinstance(self.target_modules, tuple) and LM_HEAD in self.target_modules

    @model_validator(mode="after")
    def _check_head(self) -> Self:
        if self.adapts_head and self.trainable_token_indices:
            raise ValueError("lm_head and trainable_token_indices both train the head; remove one")
        return self


class Ia3(SpecModel):
    """IA³ (arXiv:2205.05638): learned scaling vectors for keys, values and feed-forward activations.

    ``target_modules`` lists suffixes of other linear layers to scale instead, such as ``q_proj``.
    """

    method: Literal["ia3"]
    target_modules: Annotated[tuple[_ModuleName, ...], Field(max_length=64)] = ()
    layers_to_transform: LayerIndices = "all"


class PromptTuning(SpecModel):
    """Prompt tuning (arXiv:2104.08691): learned embeddings prepended to every example."""

    method: Literal["prompt_tuning"]
    num_virtual_tokens: Annotated[int, Field(ge=1, le=512)]


class PTuning(SpecModel):
    """P-tuning (arXiv:2103.10385): prompt tuning in which an MLP, the prompt encoder, computes the tokens.

    The adapter holds the prompt encoder. An export holds only the virtual tokens.
    """

    method: Literal["p_tuning"]
    num_virtual_tokens: Annotated[int, Field(ge=1, le=512)]
    encoder_hidden_size: Annotated[int, Field(ge=1, le=8192)] = 128


class PrefixTuning(SpecModel):
    """Prefix tuning (arXiv:2101.00190) without the projection: learned keys and values per block."""

    method: Literal["prefix_tuning"]
    num_virtual_tokens: Annotated[int, Field(ge=1, le=512)]


class FullFineTuning(SpecModel):
    """Training of all weights. The adapter holds them, or for a causal language model their change."""

    method: Literal["full"]


VirtualTokens = PromptTuning | PTuning | PrefixTuning
Adapter = Annotated[Lora | Ia3 | VirtualTokens | FullFineTuning, Field(discriminator="method")]
