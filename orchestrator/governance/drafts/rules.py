"""Pure rules for creating a task from a template.

A task template is a complete spec, created on a machine that has the base model. A new task changes only its
name, purpose, initial adapter and the length of its learning rate schedule, so the hub never loads a model.
"""

import json
from collections.abc import Collection, Mapping
from itertools import chain, count
from typing import Any

from pydantic import ValidationError

from contracts.api.drafts import TaskTemplateResponse, TemplateTaskRequest
from contracts.errors import ProtocolError
from contracts.protocol.terms import Terms
from contracts.sanitize import sanitize_excerpt
from contracts.task import TaskSpec
from contracts.task.adapter import Lora
from contracts.task.data import is_builtin_kind

_NAME_STEM_CHARACTERS = 56
"""Leaves room for a numeric suffix within a name's 64 characters."""


class InvalidDraftError(ProtocolError):
    """A field of a request for a new task is invalid. The message starts with the field's name."""

    code = "invalid_draft"

    def __init__(self, field: str, detail: str, rule: str | None = None, limit: int | None = None) -> None:
        self.field, self.rule, self.limit = field, rule, limit
        super().__init__(sanitize_excerpt(f"{field}: {detail}"))


def describe_template(template: TaskSpec, *, asks_for_counts: bool = True) -> TaskTemplateResponse:
    """Summarise the model and adapter of a spec that is a template for new tasks."""
    return TaskTemplateResponse(
        task_template=template.digest,
        asks_for_counts=asks_for_counts,
        base_model=str(template.base_model.source),
        base_model_digest=template.base_model.digest,
        precision=template.base_model.precision,
        template=template.data.template,
        name=template.name,
        kind=template.data.kind,
        method=template.adapter.method,
        rank=template.adapter.rank if isinstance(template.adapter, Lora) else None,
        adapter_bytes=template.manifest.file_bytes,
        initial_adapter_digest=template.initial_adapter_digest,
        max_tokens=template.data.max_tokens,
        trainer=template.training.trainer,
    )


def have_same_layout(one: TaskSpec, other: TaskSpec) -> bool:
    """Return whether two tasks share base model and adapter layout, so that adapters are exchangeable."""
    parts: Any = {"base_model": {"digest"}, "adapter": True, "manifest": True}
    parts["data"] = set(one.data.layout_keys)
    if not is_builtin_kind(one.data.kind):
        parts["plugin"] = True
    return one.model_dump(include=parts) == other.model_dump(include=parts)


def build_spec(request: TemplateTaskRequest, template: TaskSpec) -> TaskSpec:
    """Return the template with the request's name, purpose and model to start from.

    A learning rate schedule that decays is refitted to the request's rounds, as in a draft.

    Raises:
        InvalidDraftError: The name or the purpose is invalid.
        UndescribedTaskError: One of them is blank or a placeholder.
        InvalidTermsError: A term is invalid, or the privacy budget does not cover the rounds.
    """
    document = json.loads(template.canonical_bytes())
    document |= request.model_dump(include={"name", "purpose"})
    document["initial_adapter_digest"] = request.start_from or template.initial_adapter_digest
    if template.training.schedule.rounds is not None:
        document["training"]["schedule"]["rounds"] = template.build_terms(**request.terms).rounds
    try:
        spec = TaskSpec.model_validate_json(json.dumps(document))
    except ValidationError as error:
        first = error.errors()[0]
        raise InvalidDraftError(str(next(iter(first["loc"]), "task_template")), first["msg"]) from error
    spec.require_name_and_purpose()
    return spec


def resolve_requested_nodes(nodes: Collection[str], groups: Mapping[str, int], min_seats: int) -> list[str]:
    """Validate the nodes that are asked to take part in a task; return their sorted, checksummed addresses.

    Args:
        nodes: Their addresses. If empty, all admitted nodes.
        groups: The group number of each admitted node, keyed by address. Nodes with the same owner form a
            group.
        min_seats: The number of groups that a round needs.

    Raises:
        InvalidDraftError: A node is not admitted, or the nodes form too few groups for a round.
    """
    admitted = {node.lower(): node for node in groups}
    if unknown := [node for node in nodes if node.lower() not in admitted]:
        raise InvalidDraftError("requested_nodes", f"node {unknown[0]} is not admitted")
    requested = sorted({admitted[node.lower()] for node in nodes})
    if (seats := len({groups[node] for node in requested or groups})) < min_seats:
        raise InvalidDraftError(
            "requested_nodes",
            f"a round needs {min_seats} groups, and {seats} are requested",
            "too_few_networks",
            min_seats,
        )
    return requested


def suggest_request(spec: TaskSpec, terms: Terms, taken: Collection[str]) -> TemplateTaskRequest:
    """Return a request for a task with this spec and these terms.

    A name or a purpose that the spec lacks is empty.

    Args:
        spec: The spec of a template or an existing task.
        terms: Its terms.
        taken: Names that are in use. If the spec's is among them, it gets the next free number.
    """
    stem, _, number = spec.name.rpartition("-")
    stem, last = (stem, int(number)) if stem and number.isdecimal() and len(number) < 7 else (spec.name, 1)
    numbered = (f"{stem[:_NAME_STEM_CHARACTERS]}-{number}" for number in count(last + 1))
    values = terms.model_dump(exclude={"spec_digest", "initial_adapter_digest"})
    values["min_improvement"] = values.pop("min_improvement_micronats") / 1e6
    return TemplateTaskRequest(
        name=next(name for name in chain([spec.name], numbered) if name not in taken)
        if spec.has_name
        else "",
        purpose=spec.purpose if spec.has_purpose else "",
        task_template=spec.digest,
        terms=values,
    )
