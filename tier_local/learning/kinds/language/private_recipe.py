"""The adapter of a private task that writes text or extracts JSON, and the patients that it needs.

The last layer cannot change what a model attends to, so it does not learn to copy from the prompt. The
queries and values of all blocks do, as in the published recipes (microsoft/dp-transformers).
"""

import math
from pathlib import Path

from contracts.task.defaults import DraftSettings
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models.model_size import build_empty_model, recommend_learning_rate

_MIN_PATIENTS = 2000
"""At ε = 8. ADR 0135 has the results by size."""
_REFERENCE_EPSILON = 8
_MAX_VALUES = 1_000_000
"""Each value gets noise. With shared noise it also crosses a hospital's link twice in every step."""
_RANKS = (4, 2, 1)
"""Rank 16 learnt no more."""
_RATE_FACTOR = 16
"""Times the model's rate without noise, at rank 1. Steps are few, but at 50 training became unstable."""
_PROJECTIONS = (("q_proj", "v_proj"), ("qkv_proj",), ("query_key_value",), ("c_attn",))
"""The layers that compute queries and values, under the names of different architectures."""


def suggest_attention_adapter(model: Path) -> DraftSettings:
    """Return LoRA on the queries and values of all blocks, with the highest rank that keeps it small."""
    # Imported late, because it needs torch.
    from tier_local.learning.models.blocks import find_linear_layers, get_blocks, select_modules

    outline = build_empty_model(model)
    layers = find_linear_layers(outline, range(len(get_blocks(outline))))
    targets = next(
        (names for names in _PROJECTIONS if all(select_modules(layers, [each]) for each in names)), None
    )
    adapted = select_modules(layers, targets) if targets else layers
    values_per_rank = sum(sum(outline.get_submodule(name).weight.shape) for name in adapted)
    rank = next((each for each in _RANKS if each * values_per_rank <= _MAX_VALUES), _RANKS[-1])
    rate = _RATE_FACTOR * recommend_learning_rate(model) / math.sqrt(rank)
    return {
        "adapter": {"rank": rank, "target_modules": list(targets) if targets else "all_linear"},
        "training": {"learning_rate": float(f"{rate:.2g}")},
        # A refit of noisy factors has not been measured.
        "aggregation": {"space": "factors"},
    }


def count_needed_patients(epsilon: float, at_reference: int = _MIN_PATIENTS) -> int:
    """Return the patients that all hospitals need, given those at ε = 8; by default, for this adapter."""
    # The noise grows about as 1 / ε. Less noise makes up for fewer patients only down to a few hundred.
    return round(at_reference * max(0.25, _REFERENCE_EPSILON / epsilon))


def require_extraction_patients(patients: int, epsilon: float) -> None:
    """Raise `InvalidInputError` if the noise would leave an extraction with little or nothing to find."""
    if patients < (needed := count_needed_patients(epsilon)):
        raise InvalidInputError(
            f"with differential privacy at ε = {epsilon:g}, an extraction or a set of labels needs about "
            f"{needed:,} patients in all hospitals together, but there are {patients:,}, from whom the model "
            "would learn to find too little. If the hospitals have more than this sample, state their "
            "number with --patients. Otherwise add hospitals that share their noise, or pass --no-private "
            "(in Python, private=False)"
        )
