"""Tests for building a task from a task template."""

from typing import Any

import pytest

from contracts.adapter.manifest import Manifest
from contracts.api.drafts import TemplateTaskRequest
from contracts.protocol.terms import Terms
from contracts.task import TaskSpec
from orchestrator.governance.drafts.rules import (
    InvalidDraftError,
    build_spec,
    resolve_requested_nodes,
    suggest_request,
)
from tests.support.local_policies import make_private
from tests.support.orchestrator_rig import tensors
from tests.support.task_specs import task_spec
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
NODES = ["0x" + digits * 20 for digits in ("Aa", "bB", "cc", "dd")]
GROUPS = dict(zip(NODES, (1, 2, 3, 3), strict=True))


def build_task(request: TemplateTaskRequest, template: TaskSpec = TEMPLATE) -> tuple[TaskSpec, Terms]:
    spec = build_spec(request, template)
    terms = spec.build_terms(**request.terms)
    resolve_requested_nodes(request.requested_nodes, GROUPS, terms.min_seats)
    return spec, terms


def make_draft(**fields: Any) -> TemplateTaskRequest:
    defaults = {"name": "wards", "purpose": "Suggests a ward.", "task_template": TEMPLATE.digest}
    return TemplateTaskRequest.model_validate(defaults | fields)


@pytest.mark.parametrize("template", [TEMPLATE, make_private(TEMPLATE)])
def test_a_task_differs_from_its_template_only_in_name_purpose_and_schedule(template: TaskSpec) -> None:
    spec, terms = build_task(make_draft(terms={"rounds": 1}), template)
    expected = template.model_dump() | {"name": "wards", "purpose": "Suggests a ward."}
    expected["training"]["schedule"]["rounds"] = 1
    assert spec.model_dump() == expected
    assert (TaskSpec.parse(spec.canonical_bytes()).digest, terms.rounds) == (terms.spec_digest, 1)


@pytest.mark.parametrize(
    ("fields", "invalid"),
    [
        ({"name": "a/b"}, "name"),
        ({"purpose": "x" * 301}, "purpose"),
        ({"purpose": "\x00"}, "purpose"),
        ({"requested_nodes": ["0x" + "11" * 20]}, "requested_nodes"),
        ({"requested_nodes": NODES[2:]}, "requested_nodes"),
        ({"terms": {"min_seats": 4}}, "requested_nodes"),
    ],
)
def test_an_error_names_its_field(fields: dict[str, Any], invalid: str) -> None:
    with pytest.raises(InvalidDraftError) as raised:
        build_task(make_draft(**fields))
    assert raised.value.field == invalid


def test_a_repeated_task_differs_only_in_its_name() -> None:
    changes = {"rounds": 4, "early_stopping_rounds": 3, "min_improvement": 0.000077, "tolerance": 0.123457}
    spec, terms = build_task(make_draft(purpose="Sorts.", terms=changes))
    again, its_terms = build_task(suggest_request(spec, terms, taken={"wards", "wards-2"}), spec)
    assert terms.tolerance_micronats == 123_457
    assert again.model_dump() == spec.model_dump() | {"name": "wards-3"}
    assert its_terms == terms.model_copy(update={"spec_digest": again.digest})
    assert [suggest_request(again, terms, taken).name for taken in ((), ["wards-3"])] == [
        "wards-3",
        "wards-4",
    ]


def test_purpose_is_shown_without_control_characters() -> None:
    spec, terms = build_task(make_draft(purpose="Sorts\x9b2J\u202e letters."))
    assert ": Sorts·2J· letters.\n" in TaskReview(1, spec.name, terms, None, spec).describe()


def test_early_stopping_is_shown_before_approval() -> None:
    spec, terms = build_task(make_draft(terms={"min_improvement": 0.004321}))
    assert "0.004321" in TaskReview(1, spec.name, terms, None, spec).describe()


@pytest.mark.parametrize(("seats", "voters", "survived"), [(2, 64, 0), (4, 64, 1), (9, 64, 4), (20, 7, 3)])
def test_fault_tolerance_is_shown_before_approval(seats: int, voters: int, survived: int) -> None:
    spec, _ = build_task(make_draft())
    terms = spec.build_terms(min_seats=seats, voters=voters)
    assert f" {survived} dishonest" in TaskReview(1, spec.name, terms, None, spec).describe()
