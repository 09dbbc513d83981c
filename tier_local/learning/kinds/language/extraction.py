"""Completions that are JSON values: their canonical form, their schema, and their metrics.

Metrics compare facts. A fact is a path of keys with the value at its end. Each item of a list is one fact, so
an entity counts only if all of it is right. A null or an empty list states no fact.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from statistics import fmean
from typing import Any, NoReturn

import jsonschema_rs
import rfc8785

from contracts.task.data import EXTRACTION_METRICS
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import parse_cell
from tier_local.learning.data.disclosure import Tally
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.kinds.language.chat_templates import join_reasoning, split_reasoning

_TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}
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
        self._fields = sorted(schema.get("properties", ()))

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

    def compute_metrics(self, completions: Sequence[str], references: Sequence[str]) -> dict[str, float]:
        """Return each of `EXTRACTION_METRICS` as a mean over records, and three for each top-level field.

        A field's metrics, such as `dose.f1`, pool the facts of all records, because most may lack the field.
        A field that no reference fills has none.
        """
        pairs = list(zip(map(_read_output, completions), map(_read_output, references), strict=True))
        scores = [self._score(*pair) for pair in pairs]
        metrics = {name: fmean(each[name] for each in scores) for name in EXTRACTION_METRICS}
        facts = [(_count_facts(found), _count_facts(expected)) for found, expected in pairs]
        for field in self._fields:
            own = [(_select(found, field), _select(expected, field)) for found, expected in facts]
            if any(expected for _, expected in own):
                metrics |= {f"{field}.{name}": value for name, value in _compare(own).items()}
        return metrics

    def _score(self, found: str | None, expected: str | None) -> dict[str, float]:
        if found is None:
            return dict.fromkeys(EXTRACTION_METRICS, 0.0)
        return _compare([(_count_facts(found), _count_facts(expected))]) | {
            "valid_json": float(self._validator.is_valid(json.loads(found))),
            "exact_match": float(found == expected),
        }


def propose_schema(values: Sequence[tuple[Any, Hashable]], depth: int = 0) -> dict[str, Any]:
    """Return a JSON Schema for values, each with its patient. It copies keys and types, but no value.

    A key, a type and a key's absence each count only if enough patients share it (ADR 0109).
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


def _compare(pairs: Sequence[tuple[_Facts, _Facts]]) -> dict[str, float]:
    """Score found against expected facts. Finding none where there are none is right."""
    correct = sum((found & expected).total() for found, expected in pairs)
    found, expected = (sum(pair[side].total() for pair in pairs) for side in (0, 1))
    if not correct:
        return dict.fromkeys(("f1", "precision", "recall"), float(found == expected == 0))
    return {
        "f1": 2 * correct / (found + expected),
        "precision": correct / found,
        "recall": correct / expected,
    }
