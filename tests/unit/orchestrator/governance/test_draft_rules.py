"""Tests for building a spec and terms from a draft and a task template."""

from typing import Any

import pytest

from contracts.adapter.manifest import Manifest
from contracts.api.drafts import TaskDraft
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from orchestrator.governance.drafts.rules import (
    InvalidDraftError,
    build_draft,
    build_spec,
    build_terms,
    list_unused_fields,
    parse_draft_form,
    resolve_requested_nodes,
)
from tests.support.local_policies import PRIVACY, make_private
from tests.support.orchestrator_rig import DEPLOYMENT, FIRST_BLOCK_UNIX_S, tensors
from tests.support.task_specs import changed, task_spec
from tier_global.daemon.membership import TaskReview

TEMPLATE = task_spec(
    Manifest.from_tensors({f"{name}.weight": tensor for name, tensor in tensors(0.0).items()}),
    initial_adapter_digest="0x" + "ab" * 32,
    purpose="The template's own.",
    example={"text": "x", "completion": "a"},
    training={
        "steps": 3,
        "batch_size": 2,
        "learning_rate": 0.1,
        "seed": 1,
        "schedule": {"shape": "cosine", "rounds": 20},
    },
)
CHOICES: dict[str, Any] = {"kind": "choices", "labels": ["yes", "no"]}
NODES = ["0x" + digits * 20 for digits in ("Aa", "bB", "cc", "dd")]
GROUPS = dict(zip(NODES, (1, 2, 3, 3), strict=True))
NO_MONEY = DEPLOYMENT.model_copy(update={"treasury": None, "min_phase_s": 60})


def build_task(draft: TaskDraft, template: TaskSpec = TEMPLATE) -> tuple[TaskSpec, Terms]:
    spec = build_spec(draft, template, template.initial_adapter_digest)
    terms = build_terms(draft, spec, NO_MONEY, FIRST_BLOCK_UNIX_S)
    resolve_requested_nodes(draft, GROUPS)
    return spec, terms


def make_draft(**fields: Any) -> TaskDraft:
    return parse_draft_form({"name": "wards", "task_template": TEMPLATE.digest} | fields)


def test_name_and_template_suffice_and_template_texts_are_not_copied() -> None:
    spec, terms = build_task(make_draft())
    assert (spec.name, spec.purpose, spec.example, spec.data.kind) == ("wards", None, None, "chat")
    assert (spec.manifest, spec.training.steps, spec.data.max_tokens) == (TEMPLATE.manifest, 3, 8)
    assert spec.training.schedule.rounds == terms.rounds == 5
    assert TaskSpec.parse(spec.canonical_bytes()).digest == terms.spec_digest


@pytest.mark.parametrize(
    ("fields", "inner_rounds"),
    [({}, 4), ({"steps": "25"}, 2), ({"steps": "2"}, 1), ({"gradient_averaging": True}, 1)],
)
def test_default_inner_rounds_fit_the_other_settings(fields: dict[str, Any], inner_rounds: int) -> None:
    training = TEMPLATE.training.model_dump(mode="json") | {"steps": 80, "inner_rounds": 4}
    spec, _ = build_task(make_draft(**fields), changed(TEMPLATE, training=training))
    assert spec.training.inner_rounds == inner_rounds


def test_draft_sets_epochs_and_inner_rounds_and_inherits_the_vote_limit() -> None:
    template = changed(TEMPLATE, data=TEMPLATE.data.model_dump(mode="json") | {"max_vote_examples": 64})
    spec, _ = build_task(make_draft(epochs="0.5", inner_rounds="3"), template)
    assert (spec.training.epochs, spec.training.inner_rounds, spec.data.max_vote_examples) == (0.5, 3, 64)
    with pytest.raises(InvalidDraftError) as caught:
        build_task(make_draft(inner_rounds="4"))
    assert caught.value.problem.field == "inner_rounds"


def test_early_stopping_is_on_by_default_and_can_be_turned_off() -> None:
    spec, terms = build_task(make_draft(), changed(build_task(make_draft())[0], min_improvement_micronats=70))
    assert (terms.early_stopping_rounds, terms.min_improvement_micronats) == (2, 70)
    without, terms = build_task(make_draft(early_stopping_rounds=0), spec)
    assert terms.early_stopping_rounds == 0
    assert build_draft(without, terms, taken=()).early_stopping_rounds == 0


@pytest.mark.parametrize(
    ("fields", "template", "rate"),
    [
        ({}, TEMPLATE, 8e-5),
        ({"learning_rate": "0.01"}, TEMPLATE, 0.01),
        (CHOICES, TEMPLATE, 0.1),
        ({"kind": "template"}, TEMPLATE, 0.1),
        ({"kind": "template"}, changed(TEMPLATE, data={"kind": "chat", "max_tokens": 8}), 8e-5),
        ({"rounds": 1}, make_private(TEMPLATE), 0.1),
    ],
)
def test_unprotected_free_text_defaults_to_a_low_learning_rate(
    fields: dict[str, Any], template: TaskSpec, rate: float
) -> None:
    spec, _ = build_task(make_draft(**fields), template)
    assert spec.training.learning_rate == rate


def test_form_strings_are_parsed() -> None:
    draft = make_draft(steps="7", learning_rate="0.5", with_money="on", purpose="", rounds="")
    assert (draft.steps, draft.learning_rate, draft.with_money, draft.purpose) == (7, 0.5, True, None)


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"name": "Wards"}, ("name", "invalid", None)),
        ({"name": "", "steps": "many"}, ("name", "missing", None)),
        ({"colour": "blue"}, ("colour", "unused", None)),
        ({"purpose": "x" * 301, "steps": 0}, ("purpose", "too_large", 300)),
        ({"purpose": "\x00"}, ("purpose", "invalid", None)),
        ({"kind": "choices"}, ("labels", "missing", None)),
        ({"labels": ["a", "b"]}, ("labels", "unused", None)),
        (CHOICES | {"prompt": "Which?"}, ("prompt", "invalid", None)),
        (CHOICES | {"labels": ["a"]}, ("labels", "too_small", 2)),
        (CHOICES | {"labels": ["a", " "]}, ("labels", "invalid", None)),
        (CHOICES | {"labels": ["\u00e4", "a\u0308 "], "steps": 0}, ("labels", "alike", None)),
        (CHOICES | {"label_words": {"name": "x"}}, ("label_words", "invalid", None)),
        (
            CHOICES | {"example_text": "x", "example_completion": "maybe"},
            ("example_completion", "invalid", None),
        ),
        ({"example_completion": "So."}, ("example_text", "missing", None)),
        ({"max_tokens": 9, "steps": 0}, ("max_tokens", "too_large", 8)),
        ({"system": "word " * 7}, ("max_tokens", "too_small", 9)),
        ({"steps": 10**30}, ("steps", "too_large", 100_000)),
        ({"learning_rate": 0}, ("learning_rate", "too_small", 0)),
        ({"rounds": 10**6}, ("rounds", "too_large", 1_000)),
        ({"rule": "trimmed_mean", "proposers": 2, "voters": 0}, ("proposers", "too_small", 3)),
        ({"early_stopping_rounds": -1}, ("early_stopping_rounds", "too_small", 0)),
        ({"min_improvement": -1}, ("min_improvement", "too_small", 0)),
        ({"tolerance": "50000"}, ("tolerance", "too_large", 2)),
        ({"training_s": 59}, ("training_s", "too_small", 60)),
        ({"with_money": True}, ("with_money", "no_treasury", None)),
        ({"requested_nodes": ["0x" + "11" * 20]}, ("requested_nodes", "unknown", None)),
        ({"requested_nodes": NODES[1:]}, ("requested_nodes", "too_few_groups", 3)),
        ({"min_seats": 4}, ("requested_nodes", "too_few_groups", 4)),
    ],
)
def test_first_error_names_its_field(fields: dict[str, Any], problem: tuple[str, str, float | None]) -> None:
    with pytest.raises(InvalidDraftError, match=f"^{problem[0]}: ") as raised:
        build_task(make_draft(**fields))
    assert (raised.value.problem.field, raised.value.problem.code, raised.value.problem.limit) == problem


def test_mean_uses_update_space_where_possible() -> None:
    median = changed(TEMPLATE, aggregation={"rule": "coordinate_median"})
    assert build_task(make_draft(rule="mean"), median)[0].aggregation.space == "updates"


def test_a_classifier_cuts_long_texts_only_on_request() -> None:
    assert build_task(make_draft(**CHOICES))[0].data.too_long == "skip"
    assert build_task(make_draft(**CHOICES, too_long="cut"))[0].data.too_long == "cut"


def test_redrafted_task_differs_only_in_its_name() -> None:
    more = {
        "label_words": {"no": "never"},
        "example_text": "x",
        "example_completion": "no",
        "purpose": "Sorts.",
        "early_stopping_rounds": 3,
        "min_improvement": "0.000077",
        "tolerance": "0.123457",
    }
    spec, terms = build_task(make_draft(**CHOICES, **more, rule="trimmed_mean", rounds=4, too_long="skip"))
    again, its_terms = build_task(build_draft(spec, terms, taken={"wards", "wards-2"}), spec)
    assert terms.tolerance_micronats == 123_457
    assert again.model_dump() == spec.model_dump() | {"name": "wards-3"}
    assert its_terms == terms.model_copy(update={"spec_digest": again.digest})
    assert build_draft(again, terms, taken=()).name == "wards-4"


@pytest.mark.parametrize(
    ("data", "kind"),
    [
        ({"kind": "chat", "template": "plain", "strata": ["a", "b"], "stratum_weights": "examples"}, "chat"),
        (CHOICES, "choices"),
        ({"kind": "chat", "reasoning": True}, "template"),
        ({"kind": "text"}, "template"),
    ],
)
def test_redraft_keeps_data_that_the_form_cannot_express(data: dict[str, Any], kind: str) -> None:
    spec = changed(build_task(make_draft())[0], data=data | {"max_tokens": 8})
    draft = build_draft(spec, spec.build_terms(), taken=())
    assert draft.kind == kind
    assert build_task(draft, spec)[0].data.model_dump() == spec.data.model_dump()


@pytest.mark.parametrize(
    ("fields", "mix"),
    [(CHOICES, {"yes": 0.9, "no": 0.1}), (CHOICES | {"labels": ["a", "b"]}, "equal"), ({}, "examples")],
)
def test_private_template_counts_labels_as_long_as_there_are_any(fields: dict[str, Any], mix: object) -> None:
    template = changed(
        make_private(build_task(make_draft(**CHOICES))[0]),
        data=CHOICES | {"max_tokens": 8, "stratum_weights": {"yes": 0.9, "no": 0.1}},
        privacy=PRIVACY | {"label_noise_multiplier": 4},
    )
    spec, _ = build_task(make_draft(**fields), template)
    assert (spec.data.stratum_weights, spec.privacy.label_noise_multiplier) == (mix, 4 if fields else None)


def test_purpose_is_shown_without_control_characters() -> None:
    spec, terms = build_task(make_draft(purpose="Sorts\x9b2J\u202e letters."))
    assert ": Sorts·2J· letters.\n" in TaskReview(1, spec.name, terms, None, spec).describe()


def test_early_stopping_is_shown_before_approval() -> None:
    spec, terms = build_task(make_draft(min_improvement=0.004321))
    assert "0.004321" in TaskReview(1, spec.name, terms, None, spec).describe()


@pytest.mark.parametrize(("seats", "voters", "survived"), [(2, 64, 0), (4, 64, 1), (9, 64, 4), (20, 7, 3)])
def test_fault_tolerance_is_shown_before_approval(seats: int, voters: int, survived: int) -> None:
    spec, _ = build_task(make_draft())
    terms = spec.build_terms(min_seats=seats, voters=voters)
    assert f" {survived} dishonest" in TaskReview(1, spec.name, terms, None, spec).describe()


def test_draft_enables_gradient_averaging_only_with_one_inner_round() -> None:
    assert not build_task(make_draft())[0].training.gradient_averaging
    assert build_task(make_draft(gradient_averaging=True))[0].training.gradient_averaging
    with pytest.raises(InvalidDraftError) as caught:
        build_task(make_draft(gradient_averaging=True, inner_rounds="2"))
    assert caught.value.problem.field == "gradient_averaging"


def test_unused_fields_follow_the_data_section_of_the_kind() -> None:
    assert list_unused_fields("chat") == {"prompt", "labels", "label_words"}
    assert list_unused_fields("choices") == {"strata"}
    assert list_unused_fields("template") >= {"labels", "strata", "max_tokens", "example_text"}
    assert "kind" not in list_unused_fields("template")
