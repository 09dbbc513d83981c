"""Completions that are JSON values: their canonical form, their schema, and their metrics.

Metrics compare facts. A fact is a path of keys with the value at its end. Each item of a list is one fact, so
an entity counts only if all of it is right. A null or an empty list states no fact, so a null member
scores like a missing one.
"""

import json
import math
import re
from collections import Counter, defaultdict, deque
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, reduce
from itertools import islice
from typing import Any, NoReturn
from urllib.parse import unquote

import jsonschema_rs
import rfc8785

from contracts.validation.statistics import JSON_FIELD_PATTERN, MAX_JSON_FIELDS
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import parse_cell, parse_text
from tier_local.learning.data.disclosure import MIN_PATIENTS, Tally
from tier_local.learning.data.records import InvalidRecordError, load_json
from tier_local.learning.data.rows import Struct
from tier_local.learning.kinds.facts import FactSlots, average_score, find_best_constant, score_facts
from tier_local.learning.kinds.fields import convert_to_json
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
        value = json.loads(format_json(_parse_response(response)))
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
        self._schema = schema
        self._fields = {".".join(path): path for path in islice(self._iter_fields(), MAX_JSON_FIELDS)}
        self.field_metrics = [f"{field}.{name}" for field in self._fields for name in _FACT_METRICS]
        self.allows_null = self._validator.is_valid(None)
        """Whether a null in the completion's column is the value `null`, and not a missing completion."""
        # Every resample of a test set scores the same pairs again.
        self.score = lru_cache(maxsize=1 << 16)(self._score)

    def format_cell(self, cell: Any) -> str:
        """Return the canonical text of an object or a list. Raises `InvalidRecordError`.

        A null in a `Struct` is left out unless the schema requires it: its key may be another patient's.
        """

        def convert(value: Any, schemas: Iterable[Any]) -> Any:
            if not isinstance(value, Mapping | list):
                # Parquet has dates and decimals.
                return value if isinstance(value, str) else convert_to_json(value)
            own = self._expand(schemas)
            if isinstance(value, list):
                return [convert(item, [each.get("items") for each in own]) for item in value]
            required = {key for each in own for key in each.get("required", ())}
            return {
                key: convert(part, [each.get("properties", {}).get(key) for each in own])
                for key, part in value.items()
                if part is not None or key in required or not isinstance(value, Struct)
            }

        return format_json(convert(cell, [self._schema]))

    def normalize(self, content: str) -> str:
        """Return an assistant's message with its response in the canonical form.

        Raises:
            InvalidRecordError: The response does not fit the schema. The message quotes only the schema.
        """
        reasoning, response = split_reasoning(content)
        value = _parse_response(response)
        # A code such as 428.10 stays a text if the schema allows that, unless parsing it loses nothing.
        is_text = not isinstance(value, dict | list) and self._accepts(response)
        if is_text and not (_is_spelling(response, value) and self._accepts(value)):
            value = response
        text = format_json(value)
        if error := next(self._validator.iter_errors(json.loads(text)), None):
            rule = "/".join(map(str, error.schema_path))
            raise InvalidRecordError("completion", f"does not fit the task's json_schema at /{rule}")
        return join_reasoning(reasoning, text) if reasoning else text

    def _accepts(self, value: Any) -> bool:
        try:
            return self._validator.is_valid(value)
        except UnicodeEncodeError:
            return False

    def _iter_fields(self) -> Iterator[tuple[str, ...]]:
        """Yield the paths of the schema's keys, through objects and lists of objects, outermost first."""
        pending = deque[tuple[tuple[str, ...], list[Any]]]([((), [self._schema])])
        while pending:
            path, schemas = pending.popleft()
            own = self._expand(schemas)
            own += self._expand(each.get("items") for each in own)
            tables = [each.get("properties", {}) for each in own]
            for key in sorted(set().union(*tables)):
                if re.fullmatch(JSON_FIELD_PATTERN, ".".join((*path, key))):
                    yield (*path, key)
                    pending.append(((*path, key), [each.get(key) for each in tables]))

    def _expand(self, schemas: Iterable[Any]) -> list[Mapping[str, Any]]:
        """Return the schemas, and all that they include through `$ref`, `allOf`, `anyOf` and `oneOf`."""
        found, pending = dict[int, Mapping[str, Any]](), list(schemas)
        while pending:
            if isinstance(schema := pending.pop(), Mapping) and id(schema) not in found:
                found[id(schema)] = schema
                pending += (each for key in ("allOf", "anyOf", "oneOf") for each in schema.get(key, ()))
                start, *path = unquote(schema.get("$ref", "")).split("/")
                if start == "#":
                    pending.append(reduce(_get_member, path, self._schema))
        return list(found.values())

    def _score(self, completion: str, reference: str) -> dict[str, float]:
        """Return whether a completion is valid and exact, and `score_facts` overall and for each field.

        A completion that is no JSON finds nothing.
        """
        texts = _read_output(completion), _read_output(reference)
        found, expected = map(_load_value, texts)
        scores = {
            "valid_json": float(texts[0] is not None and self._validator.is_valid(json.loads(texts[0]))),
            "exact_match": float(None not in texts and json.dumps(found) == json.dumps(expected)),
            **_compare(_count_facts(found), _count_facts(expected)),
        }
        for field, path in self._fields.items():
            scores |= _compare(_count_field(found, path), _count_field(expected, path), f"{field}.")
        return scores


def parse_facts(completion: str) -> FactSlots:
    """Return a completion's facts. A slot is a path, in a list with the item and its repetition."""
    facts: dict[Hashable, Hashable] = {}
    for path, value in _iter_members(_load_value(_read_output(completion))):
        if isinstance(value, list):
            counts = Counter(map(json.dumps, value))
            facts |= {(path, item, copy): item for item, count in counts.items() for copy in range(count)}
        else:
            facts[path,] = json.dumps(value)
    return facts


def build_constant_json(references: Sequence[str]) -> str:
    """Return the completion with the highest micro F1 against all references."""
    root: dict[str, Any] = {}
    facts: Mapping[Any, Any] = find_best_constant(list(map(parse_facts, references))).facts
    for (path, *in_list), text in facts.items():
        keys = ("", *path)
        # Where the references disagree on a member's type, the more frequent one stays.
        with suppress(AttributeError):
            parent = reduce(lambda members, name: members.setdefault(name, {}), keys[:-1], root)
            if in_list:
                parent.setdefault(keys[-1], []).append(json.loads(text))
            else:
                parent.setdefault(keys[-1], json.loads(text))
    return format_json(root.get(""))


def average_scores(scores: Sequence[Mapping[str, float]], names: Iterable[str]) -> dict[str, float]:
    """Return each named score's `average_score`.

    A field's metrics are there if a reference fills it, whatever a model writes, so that models compare. The
    precision of finding nothing is 0.
    """
    means = {}
    for name in names:
        field, dot, own = name.rpartition(".")
        is_filled = own in _FACT_METRICS and any(f"{field}{dot}recall" in each for each in scores)
        if is_filled or not dot:
            mean = average_score(scores, name)
            means[name] = 0.0 if is_filled and math.isnan(mean) else mean
    return means


def propose_schema(
    values: Sequence[tuple[Any, Hashable]], depth: int = 0, *, is_lenient: bool = False
) -> dict[str, Any]:
    """Return a JSON Schema for values, each with its patient. It copies keys and types, but no value.

    A key, a type and a key's absence each count only if enough patients share it. A key counts only where it
    has a value, because a table gives every row the keys of all others. If `is_lenient`, any key may be
    absent or null, because a few invented rows do not show which can.
    """
    types = Tally((_TYPES.get(type(value), "null"), patient) for value, patient in values).find_shared()
    # Alone, it would refuse the values, which are too few or too varied to name their type.
    types = set() if types == {"null"} else types
    types |= {"null"} if types and depth and is_lenient else set()
    schema: dict[str, Any] = {"type": min(types) if len(types) == 1 else sorted(types)} if types else {}
    if depth == _MAX_PROPOSED_DEPTH:
        return schema
    items = [(item, patient) for value, patient in values if isinstance(value, list) for item in value]
    if "array" in types and (item_schema := propose_schema(items, depth + 1, is_lenient=is_lenient)):
        schema["items"] = item_schema
    objects = [(value, patient) for value, patient in values if isinstance(value, dict)]
    by_key = defaultdict[str, list[tuple[Any, Hashable]]](list)
    for value, patient in objects:
        for key, part in value.items():
            by_key[key].append((part, patient))
    filled = Tally((key, patient) for key in by_key for part, patient in by_key[key] if part is not None)
    if keys := sorted(filled.find_shared()):
        absent = Tally((key, patient) for value, patient in objects for key in keys if key not in value)
        schema["properties"] = {
            key: propose_schema(by_key[key], depth + 1, is_lenient=is_lenient) for key in keys
        }
        schema["required"] = [] if is_lenient else sorted(set(keys) - absent.find_shared())
    return schema


def count_null_keys(values: Sequence[tuple[Any, Hashable]]) -> int:
    """Count the keys, at any depth, that many patients have only because of their nulls."""

    def walk(value: Any) -> Iterator[tuple[str, Any]]:
        if isinstance(value, dict):
            yield from value.items()
        for part in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
            yield from walk(part)

    members = [(key, part, patient) for value, patient in values for key, part in walk(value)]
    present = Tally((key, patient) for key, _, patient in members).count_patients()
    filled = Tally((key, patient) for key, part, patient in members if part is not None).count_patients()
    return sum(filled[key] < MIN_PATIENTS <= count for key, count in present.items())


def _refuse_reference(uri: str) -> NoReturn:
    raise ValueError("a schema must hold all of its definitions")


def _get_member(schema: Any, token: str) -> Any:
    """Follow one step of a JSON Pointer."""
    return schema.get(token.replace("~1", "/").replace("~0", "~")) if isinstance(schema, Mapping) else None


def _parse_response(response: str) -> Any:
    """Parse a record's response like any cell, but raise `InvalidRecordError` for a repeated key."""
    try:
        return load_json("completion", response)
    except InvalidRecordError:
        raise
    except (ValueError, RecursionError):
        return parse_cell(response)


def _is_spelling(text: str, value: Any) -> bool:
    """Return whether a text is how a record's cell with this parsed value would be written."""
    if isinstance(value, int | float):
        return parse_text("completion", value) == text
    return isinstance(value, str) or text == "null"


def _read_output(content: str) -> str | None:
    """Return the canonical text of a model's response, or None unless that is strict JSON."""
    # Some generation prompts open the reasoning, so that a completion only closes it.
    for response in (content, content.partition("</think>")[2]):
        with suppress(ValueError, RecursionError, InvalidRecordError):
            return format_json(load_json("completion", response))
    return None


def _drop_nulls(members: dict[str, Any]) -> dict[str, Any]:
    return {key: part for key, part in members.items() if part is not None}


def _load_value(text: str | None) -> Any:
    return text and json.loads(text, object_hook=_drop_nulls)


def _iter_members(value: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield the lists and the single values, each with its path through the objects."""
    if isinstance(value, dict):
        for key, part in value.items():
            yield from _iter_members(part, (*path, key))
    elif value is not None:
        yield path, value


def _count_facts(value: Any) -> _Facts:
    return Counter(
        (path, json.dumps(item))
        for path, part in _iter_members(value)
        for item in (part if isinstance(part, list) else [part])
    )


def _count_field(value: Any, path: Sequence[str]) -> _Facts:
    if not path:
        return _count_facts(value)
    objects = (each for each in (value if isinstance(value, list) else [value]) if isinstance(each, dict))
    return sum((_count_field(each.get(path[0]), path[1:]) for each in objects), Counter())


def _compare(found: _Facts, expected: _Facts, prefix: str = "") -> dict[str, float]:
    return score_facts((found & expected).total(), found.total(), expected.total(), prefix)


ANY_JSON = Extraction({})
"""Accepts every JSON value."""
