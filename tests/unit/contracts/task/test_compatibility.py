"""Each conflict within a task spec is refused by its key, and its settings are allowed one at a time."""

import json
from collections.abc import Iterable
from copy import deepcopy
from typing import Any

import pytest

from contracts.digests import ZERO_DIGEST
from contracts.errors import InvalidTaskSpecError
from contracts.task import TaskSpec
from contracts.task.compatibility import CONFLICTS, Conflict, Feature, find_conflict, render_reference
from contracts.task.defaults import can_average_updates
from tests.support.paths import REPOSITORY
from tests.support.task_specs import document

DIGEST = "0x" + "ab" * 32
PLAIN = {
    "data": {"kind": "chat", "max_tokens": 8},
    "training.steps": 2,
    "training.site_weights": "equal",
    "manifest.tensors": [
        {"name": "q.lora_A.weight", "dtype": "F32", "shape": [1, 4]},
        {"name": "q.lora_B.weight", "dtype": "F32", "shape": [4, 1]},
    ],
}
PRIVACY = {
    "unit": "record",
    "delta": 1e-5,
    "max_steps": 2,
    "max_votes": 1,
    "max_statistics": 0,
} | dict.fromkeys(
    ("epsilon", "sample_rate", "noise_multiplier", "vote_noise_multiplier", "statistics_noise_multiplier"), 1
)
SETTINGS: dict[Feature, dict[str, Any]] = {
    Feature.LANGUAGE_MODEL: {},
    Feature.OTHER_MODEL: {"data": {"kind": "forecasting", "target": "y"}},
    Feature.NO_BASE_MODEL: {"base_model": {"source": {"kind": "none"}, "digest": ZERO_DIGEST}},
    Feature.LOW_PRECISION: {"base_model.precision": "bfloat16"},
    Feature.NF4: {"base_model.precision": "nf4"},
    Feature.FULL: {"adapter": {"method": "full"}},
    Feature.PREFIX_TUNING: {"adapter": {"method": "prefix_tuning", "num_virtual_tokens": 1}},
    Feature.DECODER_METHOD: {"adapter": {"method": "ia3"}},
    Feature.NO_LORA_PRODUCT: {"adapter.method": "dora"},
    Feature.FREEZE_A: {"adapter.freeze_a": True},
    Feature.TRAINED_TOKENS: {"adapter.trainable_token_indices": [0]},
    Feature.EXAMPLE: {"example": {"text": "a", "completion": "b"}},
    Feature.STRATUM_WEIGHTS: {"data.strata": ["a", "b"]},
    Feature.VOTE_LIMIT: {"data.max_vote_examples": 1},
    Feature.PLUGIN_KIND: {"plugin": DIGEST, "data": {"kind": "own", "target": "y"}},
    Feature.PLUGIN_TRAINER: {"plugin": DIGEST, "training.trainer": "own"},
    Feature.PEER_WORKFLOW: {"training.workflow": "cyclic"},
    Feature.MASKING: {"training.secure_aggregation": True},
    Feature.GRADIENT_AVERAGING: {"training.gradient_averaging": True},
    Feature.CHECKPOINTING: {"training.gradient_checkpointing": True},
    Feature.INNER_ROUNDS: {"training.inner_rounds": 2},
    Feature.EPOCHS: {"training.epochs": 1},
    Feature.SITE_WEIGHTS: {"training.site_weights": "examples"},
    Feature.WEIGHT_DECAY: {"training.weight_decay": 0.1},
    Feature.TINY_CLIP_NORM: {"training.max_grad_norm": 9e-7},
    Feature.PRIVACY: {"privacy": PRIVACY},
    Feature.UNCOUNTED_PRIVACY: {"privacy": PRIVACY},
    Feature.UPDATE_SPACE: {"aggregation.space": "updates"},
    Feature.COORDINATE_WISE: {"aggregation.rule": "coordinate_median"},
    Feature.NETWORK_WEIGHTS: {"aggregation.rule": "weighted_mean"},
}


def build_spec(features: Iterable[Feature]) -> TaskSpec:
    spec = deepcopy(document())
    for changes in (PLAIN, *(SETTINGS[each] for each in features)):
        for path, value in deepcopy(changes).items():
            section, _, key = path.rpartition(".")
            (spec[section] if section else spec)[key] = value
    return TaskSpec.parse(json.dumps(spec).encode())


@pytest.mark.parametrize(
    "conflict",
    [each for each in CONFLICTS if SETTINGS.keys() >= set(each.features)],
    ids=lambda conflict: "+".join(each.name for each in conflict.features),
)
def test_conflict_names_the_key_whose_change_resolves_it(conflict: Conflict) -> None:
    first, *others = conflict.features
    with pytest.raises(InvalidTaskSpecError) as caught:
        build_spec(conflict.features)
    assert str(caught.value) == f"{first.key.replace('.', '/')}: {conflict}"
    assert not build_spec(others).features[first]


def test_every_feature_of_a_task_is_allowed_alone() -> None:
    for feature in build_spec([]).features:
        needed = [Feature.OTHER_MODEL] if feature is Feature.NO_BASE_MODEL else []
        assert build_spec([feature, *needed]).features[feature]


def test_drafts_average_updates_exactly_where_the_table_allows_it() -> None:
    for feature in SETTINGS.keys() - {Feature.NO_BASE_MODEL}:
        spec = build_spec([feature])
        conflict = find_conflict(spec.features | {Feature.UPDATE_SPACE: True})
        assert can_average_updates(json.loads(spec.canonical_bytes())) == (conflict is None), feature


def test_reference_page_is_current() -> None:
    page = REPOSITORY / "docs/reference/incompatible-settings.md"
    assert page.read_text() == render_reference()
