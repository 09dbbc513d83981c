"""Pure conversion between a task draft and a task's spec and terms.

A task template is a complete spec, created on a machine that has the base model. A draft reuses every part
that depends on the model (digest, manifest, initial adapter, chat template), so the hub never loads a model.
"""

import json
import unicodedata
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import count
from typing import Any, get_args

from pydantic import ValidationError
from pydantic_core import ErrorDetails

from contracts.api.drafts import DraftProblem, DraftProblemCode, SimpleRule, TaskDraft, TaskTemplateResponse
from contracts.errors import ProtocolError
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.terms import (
    DEFAULT_TERMS,
    MAX_ROUNDS,
    MAX_START_DELAY_S,
    TIMED_TERMS,
    Terms,
    convert_nats,
)
from contracts.sanitize import sanitize_excerpt
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.adapter import Lora
from contracts.task.data import get_data_keys, get_strata, is_builtin_kind
from contracts.task.defaults import can_average_updates, fit_inner_rounds, limit_learning_rate, merge_settings
from contracts.task.draft import Draft
from contracts.task.tags import get_tags

_FIELDS = tuple(TaskDraft.model_fields)
_DATA_FIELDS = {"kind", "system", "prompt", "labels", "label_words", "strata", "max_tokens", "too_long"}
_EXAMPLE_FIELDS = {"example_text", "example_completion"}
_INHERITED_DATA_KEYS = {"template", "max_tokens", "min_stratum_records", "max_vote_examples"}
_TRAINING_FIELDS = {"steps", "epochs", "inner_rounds", "gradient_averaging", "batch_size", "learning_rate"}
_TERMS_FIELDS = (DEFAULT_TERMS.keys() & _FIELDS) | {"tolerance", "min_improvement"}
_FIELD_AT = {"text": "example_text", "completion": "example_completion", "gate": "notice_s"}
"""Maps spec and terms keys to the draft fields that have a different name."""
_CODES: dict[str, DraftProblemCode] = {
    "missing": "missing",
    "extra_forbidden": "unused",
    "incompatible": "unused",
}
_LIMIT_CODES: dict[str, DraftProblemCode] = {
    "ge": "too_small",
    "gt": "too_small",
    "min_length": "too_small",
    "le": "too_large",
    "lt": "too_large",
    "max_length": "too_large",
}
_NAME_STEM_CHARACTERS = 56
"""Leaves room for a numeric suffix within a name's 64 characters."""


class InvalidDraftError(ProtocolError):
    """A draft field is invalid. The message starts with the field's name.

    Args:
        field: Name of the draft field.
        code: Stable code of the problem.
        detail: English description.
        limit: The limit that was violated, if any.
    """

    code = "invalid_draft"

    def __init__(self, field: str, code: DraftProblemCode, detail: str, limit: float | None = None) -> None:
        self.problem = DraftProblem(
            field=sanitize_excerpt(field), code=code, limit=limit, detail=sanitize_excerpt(detail)
        )
        super().__init__(f"{self.problem.field}: {self.problem.detail}")


def parse_draft_form(fields: Mapping[str, object]) -> TaskDraft:
    """Parse HTML form fields into a draft. Numbers may be strings, and empty strings count as unset.

    Raises:
        InvalidDraftError: A field is invalid.
    """
    try:
        given = {name: value for name, value in fields.items() if value != ""}
        return TaskDraft.model_validate(given, strict=False)
    except ValidationError as error:
        raise _first(_invalid(str(each["loc"][0]), each) for each in error.errors()) from error


def list_unused_fields(kind: str) -> set[str]:
    """Return the fields of a draft that do not apply to this kind of task."""
    if get_tags(kind).generates_text:
        return _DATA_FIELDS - get_data_keys(kind)
    return (_DATA_FIELDS - {"kind"}) | _EXAMPLE_FIELDS


def describe_template(template: TaskSpec) -> TaskTemplateResponse:
    """Summarise the model, adapter and training settings of a spec that is a template for new tasks."""
    terms: dict[str, Any] = template.default_terms
    return TaskTemplateResponse.from_source(
        template.training,
        task_template=template.digest,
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
        early_stopping_rounds=terms["early_stopping_rounds"],
        min_improvement=terms["min_improvement_micronats"] / 1e6,
        rule=template.aggregation.rule,
    )


def have_same_layout(one: TaskSpec, other: TaskSpec) -> bool:
    """Return whether two tasks share base model and adapter layout, so that adapters are exchangeable."""
    parts: Any = {"base_model": {"digest"}, "adapter": True, "manifest": True}
    parts["data"] = set(one.data.layout_keys)
    if not is_builtin_kind(one.data.kind):
        parts["plugin"] = True
    return one.model_dump(include=parts) == other.model_dump(include=parts)


def build_spec(draft: TaskDraft, template: TaskSpec, initial_adapter_digest: str) -> TaskSpec:
    """Build a task spec by applying a draft to its template.

    Args:
        draft: The admin's input.
        template: Spec that supplies the base model, the adapter layout and all defaults.
        initial_adapter_digest: The adapter that the first round starts from.

    Raises:
        InvalidDraftError: For the first invalid field, in form order.
    """
    document = _revise(template, draft) | {"initial_adapter_digest": initial_adapter_digest}
    errors = list(_find_data_problems(draft, template))
    try:
        spec = TaskSpec.model_validate_json(json.dumps(document))
    except ValidationError as error:
        raise _first([*errors, *_translate_errors(error)]) from error
    if len(spec.canonical_bytes()) > MAX_SPEC_BYTES:
        field = "labels" if spec.data.labels else "strata"
        errors.append(
            InvalidDraftError(field, "too_large", f"a task spec has at most {MAX_SPEC_BYTES} bytes")
        )
    if errors:
        raise _first(errors)
    return spec


def build_terms(draft: TaskDraft, spec: TaskSpec, deployment: Deployment, now_unix_s: int) -> Terms:
    """Build a task's on-chain parameters, such as its number of rounds, from an admin's draft.

    Args:
        draft: The admin's input.
        spec: The task's spec, whose aggregation rule may need a minimum number of proposers.
        deployment: Supplies the minimum phase duration and the treasury's address.
        now_unix_s: Current chain time.

    Raises:
        InvalidDraftError: The contracts would reject the terms, or the aggregation rule could not work.
    """
    errors = list(_find_terms_problems(draft, spec, deployment, now_unix_s))
    given = convert_nats(_given(draft, _TERMS_FIELDS))
    gate = (deployment.treasury if draft.with_money else None) or ZERO_ADDRESS
    try:
        terms = Terms.model_validate(spec.default_terms | given | {"gate": gate})
    except ValidationError as error:
        raise _first([*_translate_errors(error), *errors]) from error
    if errors:
        raise _first(errors)
    return terms


def resolve_requested_nodes(draft: TaskDraft, groups: Mapping[str, int]) -> tuple[str, ...]:
    """Validate the nodes that a task draft asks to take part; return their sorted, checksummed addresses.

    Args:
        draft: The admin's input.
        groups: The group number of each admitted node, keyed by address. Nodes with the same owner form a
            group.

    Raises:
        InvalidDraftError: A node is not admitted, or the nodes form too few groups for a round.
    """
    admitted = {node.lower(): node for node in groups}
    if unknown := [node for node in draft.requested_nodes if node.lower() not in admitted]:
        raise InvalidDraftError("requested_nodes", "unknown", f"node {unknown[0]} is not admitted")
    requested_nodes = tuple(sorted({admitted[node.lower()] for node in draft.requested_nodes}))
    if (seats := len({groups[node] for node in requested_nodes or groups})) < draft.min_seats:
        detail = f"a round needs {draft.min_seats} groups, and {seats} are requested"
        raise InvalidDraftError("requested_nodes", "too_few_groups", detail, draft.min_seats)
    return requested_nodes


def build_draft(spec: TaskSpec, terms: Terms, taken: Collection[str]) -> TaskDraft:
    """Build a draft that repeats an existing task under a new name, without a delayed start.

    Args:
        spec: The existing task's spec.
        terms: Its terms.
        taken: Task names that are already in use.
    """
    stem, _, number = spec.name.rpartition("-")
    stem, last = (stem, int(number)) if stem and number.isdecimal() and len(number) < 7 else (spec.name, 1)
    names = (f"{stem[:_NAME_STEM_CHARACTERS]}-{number}" for number in count(last + 1))
    rule = spec.aggregation.rule
    fields = (
        spec.training.model_dump(include=_TRAINING_FIELDS)
        | terms.model_dump(include=_TERMS_FIELDS - {"not_before_unix_s"})
        | {f"example_{name}": text for name, text in spec.example or ()}
        | {
            "name": next(name for name in names if name not in taken),
            "purpose": spec.purpose,
            "task_template": spec.digest,
            "rule": rule if rule in get_args(SimpleRule) else None,
            "min_improvement": terms.min_improvement_micronats / 1e6,
            "tolerance": terms.tolerance_micronats / 1e6,
            "with_money": terms.has_money,
        }
    )
    data = spec.data.model_dump(exclude={*_INHERITED_DATA_KEYS, "stratum_weights"}, exclude_defaults=True)
    try:
        return TaskDraft.model_validate(fields | data | spec.data.model_dump(include=_DATA_FIELDS))
    except ValidationError:
        # The form cannot express this data section, so the draft keeps it as a whole.
        return TaskDraft.model_validate(fields | {"kind": "template"})


def _revise(template: TaskSpec, form: TaskDraft) -> dict[str, Any]:
    """Apply the form to the template's own draft, and return the new spec as unvalidated JSON data."""
    settings = Draft.parse(json.loads(template.canonical_bytes())).settings
    settings = merge_settings(settings, dict.fromkeys(("purpose", "example")))
    # Clamp here: `build_terms` reports an invalid number of rounds.
    settings |= _given(form, {"name", "purpose"}) | {"rounds": min(max(form.rounds, 1), MAX_ROUNDS)}
    if form.kind != "template" and template.data.tags.generates_text:
        settings["data"] = template.data.model_dump(include=_INHERITED_DATA_KEYS, exclude_none=True)
        settings["data"] |= _given(form, _DATA_FIELDS)
        if form.too_long == "split" and not get_tags(form.kind).learns_free_text:
            settings["data"]["too_long"] = "skip"
        # The weights were chosen for the template's strata.
        if (form.labels or form.strata) == get_strata(template.data) and form.kind == template.data.kind:
            settings["data"] |= template.data.model_dump(include={"stratum_weights"}, exclude_unset=True)
        elif template.privacy and not (form.labels and template.privacy.label_noise_multiplier):
            # The hub cannot calibrate noise, so it never adds a use of the budget.
            settings["data"]["stratum_weights"] = "examples"
            settings["privacy"].pop("label_noise_multiplier", None)
    training, given = settings["training"], _given(form, _TRAINING_FIELDS)
    if template.training.inner_rounds > 1:
        limits = given | {"min_inner_steps": template.training.min_inner_steps}
        training["inner_rounds"] = fit_inner_rounds({"training": limits}, training["inner_rounds"])
    training |= {"learning_rate": limit_learning_rate(settings, training["learning_rate"])} | given
    if example := _given(form, _EXAMPLE_FIELDS):
        settings["example"] = {name.removeprefix("example_"): text for name, text in example.items()}
    if form.rule not in (None, template.aggregation.rule):
        settings["aggregation"] = {"rule": form.rule, **({"trim": 1} if form.rule == "trimmed_mean" else {})}
        if can_average_updates(settings):
            settings["aggregation"]["space"] = "updates"
    return Draft.parse(settings).expand()


def _given(draft: TaskDraft, fields: set[str]) -> dict[str, Any]:
    return draft.model_dump(include=fields, exclude_none=True)


def _find_data_problems(draft: TaskDraft, template: TaskSpec) -> Iterator[InvalidDraftError]:
    """Find the errors that hospitals would report, as far as that is possible without a tokenizer."""
    if template.privacy is not None and draft.batch_size not in (None, template.training.batch_size):
        yield InvalidDraftError("batch_size", "unused", "the template's sample rate sets the batches")
    if draft.kind == "template":
        for field in draft.model_dump(include=_DATA_FIELDS - {"kind"}, exclude_defaults=True):
            yield InvalidDraftError(field, "unused", "the task template defines the records")
        return
    if (limit := template.data.max_tokens) is None:
        # The form describes only records that are tokenized.
        yield InvalidDraftError(
            "kind", "invalid", f'a {template.data.kind} template needs the kind "template"'
        )
        return
    completions = [(draft.label_words or {}).get(label, label) for label in draft.labels or ()]
    plain = [" ".join(unicodedata.normalize("NFKC", each).split()) for each in completions]
    if "" in plain:
        yield InvalidDraftError("labels", "invalid", "a label is empty")
    if len(set(plain)) < len(plain):
        yield InvalidDraftError(
            "labels", "alike", "two labels are equal, or differ only in invisible characters"
        )
    max_tokens = limit if draft.max_tokens is None else draft.max_tokens
    if max_tokens > limit:
        yield InvalidDraftError(
            "max_tokens", "too_large", f"this task template allows at most {limit}", limit
        )
    # Each word needs at least one token, as do an example's text and its completion.
    minimum = len(f"{draft.system or ''} {draft.prompt or '{text}'}".split()) + 1
    if max_tokens < minimum:
        yield InvalidDraftError("max_tokens", "too_small", f"an example needs at least {minimum}", minimum)


def _find_terms_problems(
    draft: TaskDraft, spec: TaskSpec, deployment: Deployment, now_unix_s: int
) -> Iterator[InvalidDraftError]:
    minimum, min_s = spec.aggregation.min_contributions, deployment.min_phase_s
    if spec.max_rounds is not None and draft.rounds > spec.max_rounds:
        detail = f"the task's privacy budget covers {spec.max_rounds} rounds"
        yield InvalidDraftError("rounds", "too_large", detail, spec.max_rounds)
    for field in ("proposers", "min_seats"):
        if getattr(draft, field) < minimum:
            yield InvalidDraftError(
                field, "too_small", f"the rule {spec.aggregation.rule} needs {minimum}", minimum
            )
    for field in TIMED_TERMS:
        if getattr(draft, field) < min_s:
            yield InvalidDraftError(
                field, "too_small", f"the contracts require at least {min_s} seconds", min_s
            )
    if draft.not_before_unix_s > (latest := now_unix_s + MAX_START_DELAY_S):
        yield InvalidDraftError(
            "not_before_unix_s", "too_large", "the start is too far in the future", latest
        )
    if draft.with_money and deployment.treasury is None:
        yield InvalidDraftError("with_money", "no_treasury", "this consortium has no treasury")


def _translate_errors(error: ValidationError) -> Iterator[InvalidDraftError]:
    """Map validation errors of a spec or terms to draft fields; the template is blamed for the rest."""
    for each in error.errors():
        locations = (_FIELD_AT.get(str(location), location) for location in each["loc"])
        otherwise = "example_completion" if each["loc"] == ("example",) else "task_template"
        yield _invalid(
            next((str(location) for location in locations if location in _FIELDS), otherwise), each
        )


def _invalid(field: str, error: ErrorDetails) -> InvalidDraftError:
    detail = error["msg"].removeprefix("Value error, ")
    for name, limit in error.get("ctx", {}).items():
        if name in _LIMIT_CODES:
            return InvalidDraftError(field, _LIMIT_CODES[name], detail, limit)
    return InvalidDraftError(field, _CODES.get(error["type"], "invalid"), detail)


def _first(errors: Iterable[InvalidDraftError]) -> InvalidDraftError:
    """Pick the error of the earliest form step, so that a later step's error does not hide it."""
    return min(
        errors, key=lambda each: _FIELDS.index(each.problem.field) if each.problem.field in _FIELDS else -1
    )
