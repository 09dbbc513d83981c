"""The table of settings that cannot be combined.

A task spec, a hospital's workers and a network's server each name the features that they use, and look
them up here. Running this module prints `docs/reference/incompatible-settings.md`.
"""

import sys
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum

from contracts.task.training import MIN_MASKING_SITES

MIN_PRIVATE_CLIP_NORM = 1e-6


class Feature(Enum):
    """A setting that excludes another.

    Attributes:
        text: Its name in messages.
        key: Where it is set, if in a file.
    """

    def __init__(self, text: str, key: str) -> None:
        self.text, self.key = text, key

    # Of a task; see `TaskSpec.features`.
    LANGUAGE_MODEL = "a causal language model", "data.kind"
    OTHER_MODEL = "a model that is no causal language model", "data.kind"
    NO_BASE_MODEL = "training without a base model", "base_model.source"
    LOW_PRECISION = "a precision other than float32", "base_model.precision"
    NF4 = "the precision nf4", "base_model.precision"
    FULL = "full fine-tuning", "adapter.method"
    PREFIX_TUNING = "prefix tuning", "adapter.method"
    DECODER_METHOD = "ia3 or virtual tokens", "adapter.method"
    NO_LORA_PRODUCT = "a method other than lora and rslora", "adapter.method"
    FREEZE_A = "freeze_a", "adapter.freeze_a"
    TRAINED_TOKENS = "trainable_token_indices", "adapter.trainable_token_indices"
    EXAMPLE = "an example record", "example"
    STRATUM_WEIGHTS = "equal weights for strata", "data.stratum_weights"
    VOTE_LIMIT = "max_vote_examples", "data.max_vote_examples"
    PLUGIN_KIND = "a plugin's kind", "data.kind"
    PLUGIN_TRAINER = "a plugin's trainer", "training.trainer"
    PEER_WORKFLOW = "a workflow other than fedavg", "training.workflow"
    MASKING = "secure aggregation", "training.secure_aggregation"
    GRADIENT_AVERAGING = "gradient_averaging", "training.gradient_averaging"
    CHECKPOINTING = "gradient_checkpointing", "training.gradient_checkpointing"
    INNER_ROUNDS = "inner_rounds above 1", "training.inner_rounds"
    EPOCHS = "a number of epochs", "training.epochs"
    SITE_WEIGHTS = "weighting sites by size", "training.site_weights"
    WEIGHT_DECAY = "weight decay", "training.weight_decay"
    TINY_CLIP_NORM = f"a clip norm below {MIN_PRIVATE_CLIP_NORM:f}", "training.max_grad_norm"
    PRIVACY = "differential privacy", "privacy"
    UNCOUNTED_PRIVACY = "differential privacy without label_noise_multiplier", "privacy"
    UPDATE_SPACE = 'the aggregation space "updates"', "aggregation.space"
    COORDINATE_WISE = "coordinate_median or trimmed_mean", "aggregation.rule"
    NETWORK_WEIGHTS = "weighting networks by size", "aggregation.rule"
    # Of a model.
    FLOAT32 = "a causal language model in float32", ""
    BATCH_NORM = "batch normalization", ""
    BATCH_STATISTICS = "a layer with batch or running statistics", ""
    # Of a hospital.
    WORKERS = "training on workers", "workers"
    FSDP = "fsdp", "workers.strategy"
    FLASH_ATTENTION = "flash_attention_2", "attn_implementation"
    # Of a network's job.
    FEW_SITES = f"fewer than {MIN_MASKING_SITES} sites", ""


@dataclass(frozen=True)
class Conflict:
    """Features that cannot all be used at once. The first is the one to change."""

    features: tuple[Feature, ...]
    advice: str

    def __str__(self) -> str:
        first, *others = (each.text for each in self.features)
        return f"{first} cannot be combined with {' and '.join(others)}: {self.advice}"


_F = Feature
CONFLICTS = (
    # Methods and models
    Conflict((_F.NO_BASE_MODEL, _F.LANGUAGE_MODEL), "name a pretrained model"),
    Conflict((_F.LOW_PRECISION, _F.FULL), "use float32"),
    Conflict((_F.CHECKPOINTING, _F.PREFIX_TUNING), "turn it off"),
    Conflict((_F.FREEZE_A, _F.PLUGIN_TRAINER), "only the built-in trainer keeps A frozen"),
    Conflict((_F.EXAMPLE, _F.OTHER_MODEL), "remove it"),
    Conflict((_F.LOW_PRECISION, _F.OTHER_MODEL), "use float32"),
    Conflict((_F.DECODER_METHOD, _F.OTHER_MODEL), "use LoRA or full fine-tuning"),
    Conflict((_F.TRAINED_TOKENS, _F.OTHER_MODEL), "remove it"),
    Conflict((_F.CHECKPOINTING, _F.OTHER_MODEL), "turn it off"),
    # Inside a network
    Conflict((_F.MASKING, _F.PEER_WORKFLOW), "it hides updates in the sum that the server computes"),
    Conflict((_F.MASKING, _F.FEW_SITES), "each of two sites could subtract its own update from the sum"),
    Conflict((_F.GRADIENT_AVERAGING, _F.PLUGIN_TRAINER), "only the built-in trainer returns gradients"),
    Conflict((_F.GRADIENT_AVERAGING, _F.PEER_WORKFLOW), "the network's server runs the optimiser"),
    Conflict((_F.GRADIENT_AVERAGING, _F.INNER_ROUNDS), "it averages at every step already"),
    Conflict((_F.GRADIENT_AVERAGING, _F.BATCH_NORM), "running statistics have no gradient"),
    Conflict((_F.WEIGHT_DECAY, _F.FULL, _F.GRADIENT_AVERAGING), "the server lacks the base weights; use 0"),
    Conflict((_F.WEIGHT_DECAY, _F.FREEZE_A, _F.GRADIENT_AVERAGING), "the server would decay A too; use 0"),
    # Differential privacy
    Conflict((_F.PLUGIN_TRAINER, _F.PRIVACY), "only the built-in trainer clips gradients and adds noise"),
    Conflict(
        (_F.PRIVACY, _F.PLUGIN_KIND, _F.BATCH_STATISTICS),
        "such a layer mixes patients; use GroupNorm or LayerNorm",
    ),
    Conflict((_F.TINY_CLIP_NORM, _F.PRIVACY), "gradient norms would underflow"),
    Conflict((_F.EPOCHS, _F.PRIVACY), "the steps would depend on the data; set only steps"),
    Conflict((_F.SITE_WEIGHTS, _F.UNCOUNTED_PRIVACY), 'sizes depend on the data; use "equal"'),
    Conflict(
        (_F.NETWORK_WEIGHTS, _F.UNCOUNTED_PRIVACY), 'sizes depend on the data; use "mean", or equal weights'
    ),
    Conflict((_F.VOTE_LIMIT, _F.PRIVACY), "one patient would displace others; remove it"),
    Conflict((_F.STRATUM_WEIGHTS, _F.PRIVACY), 'frequencies depend on the data; use "examples"'),
    # Between networks
    Conflict((_F.UPDATE_SPACE, _F.OTHER_MODEL), 'use "factors"'),
    Conflict((_F.UPDATE_SPACE, _F.FREEZE_A), 'use "factors", which is then exact'),
    Conflict((_F.UPDATE_SPACE, _F.TRAINED_TOKENS), 'use "factors"'),
    Conflict((_F.UPDATE_SPACE, _F.NO_LORA_PRODUCT), 'use "factors"'),
    Conflict((_F.UPDATE_SPACE, _F.COORDINATE_WISE), 'they sort the stored values; use "factors"'),
    # A hospital's workers and devices
    Conflict((_F.WORKERS, _F.PLUGIN_TRAINER), "remove [workers]"),
    Conflict((_F.FSDP, _F.OTHER_MODEL), 'set workers.strategy = "ddp"'),
    Conflict((_F.FSDP, _F.FULL), 'set workers.strategy = "ddp"'),
    Conflict((_F.FSDP, _F.NF4), 'set workers.strategy = "ddp"'),
    Conflict((_F.FSDP, _F.PRIVACY), 'one record\'s error would stop all ranks; set workers.strategy = "ddp"'),
    Conflict((_F.FLASH_ATTENTION, _F.FSDP), "use sdpa"),
    Conflict((_F.FLASH_ATTENTION, _F.FLOAT32), "use sdpa"),
)


def find_conflict(features: Mapping[Feature, bool]) -> Conflict | None:
    """Return the first conflict among the features that are in use. A missing feature is not in use."""
    return next((each for each in CONFLICTS if all(map(features.get, each.features))), None)


def render_reference() -> str:
    """Return the table as a Markdown page."""
    lines = [
        "# Incompatible settings\n",
        "<!-- Generated from contracts/task/compatibility.py. Do not edit. -->\n",
        "Collegium refuses these combinations. A conflict within a [task spec](task-spec.md) is reported",
        "when the file is read. One between a task and a model, a hospital's workers or a network is",
        "reported where they meet.\n",
        "| Setting | Key | Cannot be combined with | Reason or remedy |",
        "|---|---|---|---|",
    ]
    for conflict in CONFLICTS:
        first, *others = conflict.features
        excluded = " and ".join(each.text for each in others)
        lines.append(f"| {first.text} | `{first.key}` | {excluded} | {conflict.advice} |")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    sys.stdout.write(render_reference())
