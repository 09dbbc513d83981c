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
    """

    method: Literal["lora", "rslora", "dora"]
    rank: Annotated[int, Field(ge=1, le=512)]
    """The rank of the two matrices."""
    alpha: Annotated[float, Field(gt=0, le=4096)]
    """The update B · A is scaled by ``alpha / rank``, or for ``rslora`` by ``alpha / √rank``."""
    target_modules: TargetModules = "all_linear"
    """The layers to adapt: suffixes such as ``q_proj``, ``all_linear`` or ``lm_head``."""
    layers_to_transform: LayerIndices = "all"
    """The transformer blocks to adapt, counted from 0."""
    trainable_token_indices: Literal["all"] | tuple[Annotated[int, Field(ge=0, lt=1 << 24)], ...] = ()
    """Also train these tokens' rows in the embeddings and the output head, as added tokens need."""
    freeze_a: bool = False
    """Train only the B matrices (FFA-LoRA, arXiv:2403.12313), which suits differential privacy."""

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
    """IA³ (arXiv:2205.05638): learned scaling vectors for keys, values and feed-forward activations."""

    method: Literal["ia3"]
    target_modules: Annotated[tuple[_ModuleName, ...], Field(max_length=64)] = ()
    """Suffixes of other linear layers to scale instead, such as ``q_proj``."""
    layers_to_transform: LayerIndices = "all"
    """The transformer blocks to adapt, counted from 0."""


class PromptTuning(SpecModel):
    """Prompt tuning (arXiv:2104.08691): learned embeddings prepended to every example."""

    method: Literal["prompt_tuning"]
    num_virtual_tokens: Annotated[int, Field(ge=1, le=512)]
    """The length of the learned prefix."""


class PTuning(SpecModel):
    """P-tuning (arXiv:2103.10385): prompt tuning in which an MLP, the prompt encoder, computes the tokens.

    The adapter holds the prompt encoder. An export holds only the virtual tokens.
    """

    method: Literal["p_tuning"]
    num_virtual_tokens: Annotated[int, Field(ge=1, le=512)]
    """The length of the learned prefix."""
    encoder_hidden_size: Annotated[int, Field(ge=1, le=8192)] = 128
    """The width of the prompt encoder."""


class PrefixTuning(SpecModel):
    """Prefix tuning (arXiv:2101.00190) without the projection: learned keys and values per block."""

    method: Literal["prefix_tuning"]
    num_virtual_tokens: Annotated[int, Field(ge=1, le=512)]
    """The length of the learned prefix."""


class FullFineTuning(SpecModel):
    """Training of all weights. The adapter holds them, or for a causal language model their change."""

    method: Literal["full"]


VirtualTokens = PromptTuning | PTuning | PrefixTuning
Adapter = Annotated[Lora | Ia3 | VirtualTokens | FullFineTuning, Field(discriminator="method")]
