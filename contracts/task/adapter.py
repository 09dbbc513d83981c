"""Fine-tuning methods: the PEFT methods that resume exactly from a file, and full fine-tuning."""

from typing import Annotated, Literal

from pydantic import Field, StringConstraints

from contracts.spec_model import SpecModel

TargetModules = (
    Literal["all_linear"]
    | Annotated[
        tuple[Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9_.]{1,100}$")], ...],
        Field(min_length=1, max_length=64),
    ]
)
"""``all_linear`` for every linear layer of a block, or module name suffixes such as ``q_proj``."""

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


class Ia3(SpecModel):
    """IA³ (arXiv:2205.05638): learned scaling vectors for keys, values and feed-forward activations."""

    method: Literal["ia3"]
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
