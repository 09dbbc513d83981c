"""Completions that are JSON values: their canonical form, their schema, and their metrics.

Metrics compare facts. A fact is a path of keys with the value at its end. Each item of a list is one fact, so
an entity counts only if all of it is right. A null or an empty list states no fact.
"""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from statistics import fmean
from typing import Any, NoReturn

import jsonschema_rs
import rfc8785

from contracts.task.data import EXTRACTION_METRICS
from contracts.validation.statistics import JSON_FIELD_PATTERN, MAX_JSON_FIELDS
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import parse_cell
from tier_local.learning.data.disclosure import Tally
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.kinds.language.chat_templates import join_reasoning, split_reasoning

_TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}
_FACT_METRICS = ("f1", "precision", "recall")
_MAX_PROPOSED_DEPTH = 6

_Facts = Counter[tuple[tuple[str, ...], str]]


def format_json(value: Any) -> str:
    """Return a value's canonical text (RFC 8785), so that all hospitals teach the same spelling.

    Raises:
        InvalidRecordError: The value has none, as NaN and integers above 2⁵³ do not.
    """
    try:
        return rfc8785.dumps(value).decode()
    except (ValueError, RecursionError):
        raise InvalidRecordError("completion", "holds a value that JSON cannot represent exactly") from None


def parse_structure(content: str) -> dict[str, Any] | list[Any] | None:
    """Return the object or list that follows any reasoning in a record's message, or None."""
    if not (response := split_reasoning(content)[1]).startswith(("{", "[")):
        return None
    try:
        value = json.loads(format_json(parse_cell(response)))
    except InvalidRecordError:
        return None
    return value if isinstance(value, dict | list) else None


class Extraction:
    """Checks and scores completions against a task's JSON Schema.

    Raises:
        InvalidInputError: The schema is invalid, or refers to another document.
    """

    def __init__(self, schema: Mapping[str, Any]) -> None:
        try:
            # The task's author wrote the schema: it may fetch nothing, and its patterns take linear time.
            self._validator = jsonschema_rs.validator_for(
                dict(schema), retriever=_refuse_reference, pattern_options=jsonschema_rs.RegexOptions()
            )
        except (ValueError, jsonschema_rs.ReferencingError) as error:
            raise InvalidInputError(f"data/json_schema: {str(error).splitlines()[0]}") from None
        names = (name for name in schema.get("properties", ()) if re.fullmatch(JSON_FIELD_PATTERN, name))
        self._fields = sorted(names)[:MAX_JSON_FIELDS]
        self.field_metrics = [f"{field}.{name}" for field in self._fields for name in _FACT_METRICS]
        self.allows_null = self._validator.is_valid(None)
        """Whether a null in the completion's column is the value `null`, and not a missing completion."""
        # Every resample of a test set scores the same pairs again.
        self.score = lru_cache(maxsize=1 << 16)(self._score)

    def normalize(self, content: str) -> str:
        """Return an assistant's message with its response in the canonical form.

        Raises:
            InvalidRecordError: The response does not fit the schema. The message quotes only the schema.
        """
        reasoning, response = split_reasoning(content)
        text = format_json(parse_cell(response))
        if error := next(self._validator.iter_errors(json.loads(text)), None):
            rule = "/".join(map(str, error.schema_path))
            raise InvalidRecordError("completion", f"does not fit the task's json_schema at /{rule}")
        return join_reasoning(reasoning, text) if reasoning else text

    def _score(self, completion: str, reference: str) -> dict[str, float]:
        """Return one record's `EXTRACTION_METRICS`, and those that are defined for each top-level field.

        `dose.precision` needs a dose in the completion, `dose.recall` one in the reference, and `dose.f1`
        either. So the many records that rightly lack a field do not flatter it.
        """
        text, expected_text = _read_output(completion), _read_output(reference)
        found, expected = _count_facts(text), _count_facts(expected_text)
        scores = dict.fromkeys(EXTRACTION_METRICS, 0.0)
        if text is not None:
            # Finding no fact where there is none is right.
            scores |= _compare(found, expected) or dict.fromkeys(_FACT_METRICS, 1.0)
            scores["valid_json"] = float(self._validator.is_valid(json.loads(text)))
            scores["exact_match"] = float(text == expected_text)
        for field in self._fields:
            own = _compare(_select(found, field), _select(expected, field))
            scores |= {f"{field}.{name}": value for name, value in own.items()}
        return scores


def average_scores(scores: Sequence[Mapping[str, float]], names: Iterable[str]) -> dict[str, float]:
    """Return each named score's mean over the records that have it.

    A field's metrics are there if a reference fills it, whatever a model writes, so that models compare.
    """
    means = {}
    for name in names:
        field, dot, _ = name.rpartition(".")
        if any((f"{field}.recall" if dot else name) in each for each in scores):
            means[name] = fmean([each[name] for each in scores if name in each] or [0.0])
    return means


def propose_schema(values: Sequence[tuple[Any, Hashable]], depth: int = 0) -> dict[str, Any]:
    """Return a JSON Schema for values, each with its patient. It copies keys and types, but no value.

    A key, a type and a key's absence each count only if enough patients share it.
    """
    types = Tally((_TYPES.get(type(value), "null"), patient) for value, patient in values).find_shared()
    schema: dict[str, Any] = {"type": min(types) if len(types) == 1 else sorted(types)} if types else {}
    if depth == _MAX_PROPOSED_DEPTH:
        return schema
    items = [(item, patient) for value, patient in values if isinstance(value, list) for item in value]
    if "array" in types and (item_schema := propose_schema(items, depth + 1)):
        schema["items"] = item_schema
    objects = [(value, patient) for value, patient in values if isinstance(value, dict)]
    by_key = defaultdict[str, list[tuple[Any, Hashable]]](list)
    for value, patient in objects:
        for key, part in value.items():
            by_key[key].append((part, patient))
    if keys := sorted(Tally((key, patient) for key in by_key for _, patient in by_key[key]).find_shared()):
        absent = Tally((key, patient) for value, patient in objects for key in keys if key not in value)
        schema["properties"] = {key: propose_schema(by_key[key], depth + 1) for key in keys}
        schema["required"] = sorted(set(keys) - absent.find_shared())
    return schema


def _refuse_reference(uri: str) -> NoReturn:
    raise ValueError("a schema must hold all of its definitions")


def _read_output(content: str) -> str | None:
    """Return the canonical text of a model's response, or None unless that is strict JSON."""
    try:
        # Some generation prompts open the reasoning, so that a completion only closes it.
        return format_json(json.loads(content.rpartition("</think>")[2]))
    except (ValueError, RecursionError, InvalidRecordError):
        return None


def _count_facts(text: str | None) -> _Facts:
    def walk(path: tuple[str, ...], value: Any) -> Iterator[tuple[tuple[str, ...], str]]:
        if isinstance(value, dict):
            for key, part in value.items():
                yield from walk((*path, key), part)
        elif value is not None:
            yield from ((path, json.dumps(item)) for item in (value if isinstance(value, list) else [value]))

    return Counter(walk((), text and json.loads(text)))


def _select(facts: _Facts, field: str) -> _Facts:
    return Counter({fact: count for fact, count in facts.items() if fact[0][:1] == (field,)})


def _compare(found: _Facts, expected: _Facts) -> dict[str, float]:
    """Return those of F1, precision and recall that do not divide by zero."""
    correct, sizes = (found & expected).total(), {"precision": found.total(), "recall": expected.total()}
    return {name: correct / size for name, size in ({"f1": fmean(sizes.values())} | sizes).items() if size}
