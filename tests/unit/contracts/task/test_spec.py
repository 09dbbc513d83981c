"""Tests for task specs: canonical JSON, digests, and errors that name the field."""

import json
from typing import get_args

import pytest
import rfc8785

from contracts.aggregation.spec import AggregationRule
from contracts.digests import sha256_digest
from contracts.errors import InvalidTaskSpecError
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.adapter import Ia3, Lora, PTuning
from contracts.task.base_model import BaseModelSpec
from contracts.task.compression import NoCompression, QuantizedDelta
from contracts.task.data import ChatData, ChoicesData, get_label_shares
from contracts.task.outer_optimiser import NoOuterOptimiser
from contracts.task.privacy import DifferentialPrivacy
from contracts.task.training import Schedule, Training
from tests.support.task_specs import document, task_spec

SPEC = document()
RULES = get_args(get_args(AggregationRule)[0])


def changed(path: str, value: object) -> bytes:
    """The spec's JSON with one field replaced."""
    spec = json.loads(json.dumps(SPEC))
    *parents, last = path.split(".")
    part = spec
    for key in parents:
        part = part[key]
    part[last] = value
    return json.dumps(spec).encode()


def test_canonical_bytes_are_a_fixed_point_and_define_the_digest() -> None:
    spec = TaskSpec.parse(json.dumps(SPEC, indent=2).encode())
    canonical = spec.canonical_bytes()
    assert TaskSpec.parse(canonical) == spec
    assert TaskSpec.parse(canonical).canonical_bytes() == canonical
    assert spec.digest == sha256_digest(canonical)
    assert list(json.loads(canonical)) == sorted(json.loads(canonical))
    # RFC 8785: numbers as ECMAScript writes them, no spaces.
    assert b'"alpha":1,' in canonical
    assert b'"learning_rate":0.1,' in canonical


def test_digest_covers_explicit_fields_but_not_defaults() -> None:
    spec = TaskSpec.parse(json.dumps(SPEC).encode())
    assert spec.digest == sha256_digest(rfc8785.dumps(SPEC))
    explicit = TaskSpec.parse(changed("training.weight_decay", 0.0))
    assert explicit.training == spec.training
    assert explicit.digest != spec.digest


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("manifest.tensors", [{"name": "a", "dtype": "F32", "shape": ["2", 3]}]),
        ("manifest.tensors", [{"name": "a", "dtype": "F32", "shape": [True, 3]}]),
        ("aggregation", {"rule": "trimmed_mean", "trim": "1"}),
    ],
)
def test_values_are_not_coerced(path: str, value: object) -> None:
    """Coercion would give the digest of different JSON than the author wrote."""
    with pytest.raises(InvalidTaskSpecError, match="valid integer"):
        TaskSpec.parse(changed(path, value))


def test_a_field_that_a_later_version_adds_changes_no_digest() -> None:
    class LaterTraining(Training):
        flavour: str = "plain"

    class LaterSpec(TaskSpec):
        training: LaterTraining
        colour: str = "blue"

    data = json.dumps(SPEC).encode()
    assert LaterSpec.parse(data).training.flavour == "plain"
    assert LaterSpec.parse(data).digest == TaskSpec.parse(data).digest


def test_defaults_are_frozen() -> None:
    """Otherwise a spec that omits a field would change its meaning but keep its digest."""
    parts = (BaseModelSpec, ChatData, ChoicesData, Ia3, Lora, QuantizedDelta, Schedule, TaskSpec, Training)
    defaults = {
        f"{part.__name__}.{name}": field.get_default()
        for part in (*parts, DifferentialPrivacy, PTuning, *RULES)
        for name, field in part.model_fields.items()
        if not field.is_required()
    }
    spaces = {f"{rule.__name__}.space": "factors" for rule in RULES}
    ridges = {f"{rule.__name__}.ridge_millionths": 50_000 for rule in RULES}
    assert defaults == spaces | ridges | {
        "BaseModelSpec.precision": "float32",
        "ChatData.expected_shares": None,
        "ChatData.expected_tokens": None,
        "ChoicesData.expected_tokens": None,
        "ChoicesData.expected_shares": None,
        "ChatData.image": None,
        "ChatData.json_schema": None,
        "ChoicesData.image": None,
        "ChatData.max_vote_examples": None,
        "ChatData.min_stratum_records": 1,
        "ChatData.multi_label": False,
        "ChatData.reasoning": False,
        "ChatData.stratum_weights": "equal",
        "ChatData.strata": None,
        "ChatData.system": None,
        "ChatData.template": "model",
        "ChatData.test_share": 0.1,
        "ChatData.too_long": "skip",
        "ChatData.trainer_roles": {},
        "ChatData.trainer_types": {},
        "ChoicesData.max_vote_examples": None,
        "ChoicesData.min_stratum_records": 1,
        "ChoicesData.prompt": "{text}",
        "ChoicesData.label_words": None,
        "ChoicesData.stratum_weights": "equal",
        "ChoicesData.system": None,
        "ChoicesData.template": "model",
        "ChoicesData.test_share": 0.1,
        "ChoicesData.too_long": "skip",
        "ChoicesData.trainer_roles": {},
        "ChoicesData.trainer_types": {},
        "GeometricMedian.clip_to_median": False,
        "GeometricMedian.weights": "equal",
        "DifferentialPrivacy.max_validations": 0,
        "DifferentialPrivacy.calibrated": False,
        "DifferentialPrivacy.hospital_size": None,
        "DifferentialPrivacy.label_noise_multiplier": None,
        "DifferentialPrivacy.max_records_per_patient": 8,
        "DifferentialPrivacy.vote_clip_nats": 1.0,
        "DifferentialPrivacy.max_votes": 0,
        "TaskSpec.probes": None,
        "Ia3.layers_to_transform": "all",
        "Ia3.target_modules": (),
        "Lora.freeze_a": False,
        "Lora.layers_to_transform": "all",
        "Lora.target_modules": "all_linear",
        "Lora.trainable_token_indices": (),
        "MultiKrum.weights": "equal",
        "NormClippedMean.weights": "equal",
        "QuantizedDelta.bits": 4,
        "Schedule.rounds": None,
        "Schedule.shape": "constant",
        "Schedule.warmup_steps": 0,
        "Schedule.restart_warmup_steps": 0,
        "TaskSpec.compression": NoCompression(),
        "TaskSpec.example": None,
        "TaskSpec.min_improvement_micronats": None,
        "TaskSpec.outer_optimiser": NoOuterOptimiser(),
        "TaskSpec.privacy": None,
        "TaskSpec.purpose": None,
        "TaskSpec.tolerance_micronats": None,
        "Training.gradient_checkpointing": False,
        "Training.epochs": None,
        "Training.inner_rounds": 1,
        "Training.gradient_averaging": False,
        "Training.min_inner_steps": 10,
        "Training.trainer_args": (),
        "Training.trainer_key_prefix": "",
        "Training.workflow": "fedavg",
        "TaskSpec.plugin": None,
        "TaskSpec.author": None,
        "PTuning.encoder_hidden_size": 128,
        "Training.secure_aggregation": False,
        "Training.averages_label_shares": False,
        "Training.pools_intercepts": False,
        "Training.single_pass": False,
        "Training.start_at_label_counts": False,
        "Training.site_weights": "examples",
        "Training.max_grad_norm": 1.0,
        "Training.micro_batch_size": None,
        "Training.schedule": Schedule(),
        "Training.trainer": "builtin",
        "Training.weight_decay": 0.0,
        "Training.adam_epsilon": 1e-8,
    }


def test_every_change_changes_the_digest() -> None:
    digests = {
        TaskSpec.parse(data).digest
        for data in (
            json.dumps(SPEC).encode(),
            changed("name", "icd-11"),
            changed("purpose", "Sorts letters."),
            changed("example", {"text": "x", "completion": "a"}),
            changed("training.seed", 2),
            changed("training.learning_rate", 0.10000000000000002),
            changed("adapter.target_modules", ["v_proj", "q_proj"]),
            changed("data.labels", ["b", "a"]),
            changed("aggregation", {"rule": "weighted_mean"}),
            changed("aggregation", {"rule": "trimmed_mean", "trim": 1}),
            changed("aggregation", {"rule": "trimmed_mean", "trim": 2}),
        )
    }
    assert len(digests) == 11


@pytest.mark.parametrize(
    ("path", "value", "where"),
    [
        ("schema", "collegium.task/1", "schema"),
        ("name", "Not A Name", "name"),
        ("base_model.digest", "0x12", "base_model/digest"),
        ("adapter.method", "qlora", "adapter"),
        ("adapter.rank", 0, "adapter/lora/rank"),
        ("adapter.rank", "1", "adapter/lora/rank"),
        ("adapter.layers_to_transform", [], "adapter/lora/layers_to_transform/.*"),
        (
            "base_model.source",
            {"kind": "hub", "name": "a/b", "revision": "main"},
            "base_model/source/hub/revision",
        ),
        ("manifest.tensors", [], "manifest/tensors"),
        ("data.prompt", "no place for it", "data/choices/prompt"),
        ("data.prompt", "{text} {text}", "data/choices/prompt"),
        ("data.labels", ["A"], "data/choices/labels"),
        ("data.labels", ["A", "A"], "data/choices/labels"),
        ("data.label_words", {"a": "b"}, "data/choices/label_words"),
        ("data.label_words", {"c": "d"}, "data/choices/label_words"),
        ("purpose", "two\nlines", "purpose"),
        ("example", {"text": " ", "completion": "a"}, "example/text"),
        ("example", {"text": "x", "completion": "no label"}, "example"),
        ("training.schedule", {"shape": "cosine"}, "training/schedule"),
        ("training.learning_rate", float("nan"), "training/learning_rate"),
        ("training.learning_rate", float("inf"), "training/learning_rate"),
        ("training.steps", 0, "training/steps"),
        ("aggregation", "median", "aggregation"),
        ("aggregation.rule", "median", "aggregation"),
        ("aggregation", {"rule": "trimmed_mean", "trim": 8}, "aggregation/trimmed_mean/trim"),
        ("surprise", 1, "surprise"),
        ("training.surprise", 1, "training/surprise"),
    ],
)
def test_a_wrong_field_is_named(path: str, value: object, where: str) -> None:
    with pytest.raises(InvalidTaskSpecError, match=f"^{where}: "):
        TaskSpec.parse(changed(path, value))


@pytest.mark.parametrize("field", sorted(SPEC))
def test_required_fields_include_the_schema(field: str) -> None:
    with pytest.raises(InvalidTaskSpecError, match=f"^{field}: "):
        TaskSpec.parse(json.dumps({key: value for key, value in SPEC.items() if key != field}).encode())


def test_oversized_or_invalid_json_is_rejected() -> None:
    with pytest.raises(InvalidTaskSpecError, match="at most"):
        TaskSpec.parse(b" " * (MAX_SPEC_BYTES + 1))
    for data in (b"", b"{", b"[]", b"\xff\xfe"):
        with pytest.raises(InvalidTaskSpecError):
            TaskSpec.parse(data)


@pytest.mark.parametrize("shares", [{"a": 1}, {"a": 0.5, "b": 0.4, "c": 0.1}, {"a": 1, "b": 0}])
def test_each_label_needs_a_positive_share(shares: dict[str, float]) -> None:
    data = {"kind": "choices", "labels": ["a", "b"], "max_tokens": 8}
    spec = task_spec(data=data | {"stratum_weights": {"b": 1, "a": 0.25}})
    assert get_label_shares(spec.data) == (0.2, 0.8)
    with pytest.raises(InvalidTaskSpecError, match="stratum_weights"):
        task_spec(data=data | {"stratum_weights": shares})


@pytest.mark.parametrize("version", [2, 3])
def test_a_spec_that_states_no_outer_optimiser_keeps_its_bytes(version: int) -> None:
    stated = {"schema": f"collegium.task/{version}", "outer_optimiser": {"name": "none"}}
    data = rfc8785.dumps(json.loads(task_spec().canonical_bytes()) | stated)
    assert TaskSpec.parse(data).canonical_bytes() == data
