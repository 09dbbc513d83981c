"""The metrics and schemas of completions that are JSON."""

from typing import Any

import pytest

from contracts.validation.statistics import MAX_JSON_FIELDS
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.kinds.language.extraction import (
    Extraction,
    average_scores,
    build_constant_json,
    propose_schema,
)

SCHEMA = {"type": "object", "properties": {"drug": {"type": "string"}, "mg": {"type": "number"}}}


@pytest.mark.parametrize(
    ("completion", "f1", "valid", "exact"),
    [
        ('{"route": null, "mg": 5.0, "drug": "x"}', 1, 1, 1),
        ('Hm.</think>{"drug":"x","mg":5}', 1, 1, 1),
        ('{"drug":"x","mg":50,"mg":5}', 0, 0, 0),
        ('{"drug":"x","mg":50}', 0.5, 1, 0),
        ('{"drug":"x","mg":"5"}', 0.5, 0, 0),
        ('{"drug":"x","mg":5', 0, 0, 0),
        ('{"drug":"x","mg":NaN}', 0, 0, 0),
    ],
)
def test_values_count_and_their_spelling_does_not(completion: str, f1: float, valid: int, exact: int) -> None:
    found = Extraction(SCHEMA).score(completion, '{"drug":"x","mg":5,"route":null}')
    assert (found["f1"], found["valid_json"], found["exact_match"]) == (f1, valid, exact)


def test_an_item_of_a_list_counts_whole_and_as_often_as_it_occurs() -> None:
    def score(completion: str, reference: str) -> tuple[float, float]:
        found = Extraction({}).score(completion, reference)
        return found["precision"], found["recall"]

    assert score('[{"a":1,"b":2},{"a":2,"b":1}]', '[{"a":1,"b":1},{"a":2,"b":2}]') == (0, 0)
    assert score('["x"]', '["x","x"]') == (1, 0.5)
    assert Extraction({}).score("[]", "[]") == {"valid_json": 1, "exact_match": 1}


@pytest.mark.parametrize(
    ("completion", "reference"), [('{"a":"x</think>y"}',) * 2, ('[{"a":1}]', '[{"a":1,"b":null}]')]
)
def test_the_same_facts_get_full_marks(completion: str, reference: str) -> None:
    assert set(Extraction({}).score(completion, reference).values()) == {1}


@pytest.mark.parametrize("schema", [{"items": SCHEMA}, {"$ref": "#/$defs/list"}])
def test_a_list_of_entities_is_scored_by_their_fields(schema: dict[str, Any]) -> None:
    definitions = {"list": {"items": {"anyOf": [{"$ref": "#/$defs/entity"}]}}, "entity": SCHEMA}
    found = Extraction(schema | {"$defs": definitions}).score(
        '[{"drug":"x","mg":1},{"drug":"y","mg":2}]', '[{"drug":"x","mg":1},{"drug":"y","mg":20}]'
    )
    assert (found["f1"], found["drug.f1"], found["mg.f1"]) == (0.5, 1, 0.5)


@pytest.mark.parametrize("text", ["250", "428.0", "true"])
def test_a_code_stays_a_text_if_the_schema_wants_one(text: str) -> None:
    assert Extraction({"type": "string"}).normalize(text) == f'"{text}"'


def test_a_completion_that_repeats_a_key_is_rejected() -> None:
    with pytest.raises(InvalidRecordError):
        Extraction({}).normalize('{"a":1,"a":2}')


def test_records_without_a_fact_raise_no_score() -> None:
    scores = [Extraction(SCHEMA).score("{}", each) for each in ["{}"] * 9 + ['{"mg":5}']]
    found = average_scores(scores, ["f1", "precision", *Extraction(SCHEMA).field_metrics])
    assert (found["f1"], found["precision"], found["mg.f1"]) == (0, 0, 0)
    assert "drug.f1" not in found


def test_the_facts_of_all_records_count_together() -> None:
    pairs = [("[1,2,3]", "[1,2,3,4]"), ("[]", "[]"), ("[5]", "[]"), ("broken", "[6]")]
    found = average_scores([Extraction({}).score(*each) for each in pairs], ["f1", "precision", "recall"])
    assert found == pytest.approx({"f1": 6 / 9, "precision": 3 / 4, "recall": 3 / 5})


@pytest.mark.parametrize(
    ("references", "constant"),
    [
        (['{"a":{"b":"no"}}', '{"a":{"b":"no"}}', '{"a":{"b":"yes"}}'], '{"a":{"b":"no"}}'),
        (['{"a":["x","x"],"n":1}'] * 5 + ['{"a":["y"],"n":2}'], '{"a":["x","x"],"n":1}'),
        (["[]", '[{"a":1}]'], '[{"a":1}]'),
        (["{}", "null"], "null"),
        (['{"a":1}', '{"a":{"b":1}}', '{"a":[1]}', "5"], '{"a":1}'),
    ],
)
def test_the_best_constant_has_one_value_for_each_field(references: list[str], constant: str) -> None:
    assert build_constant_json(references) == constant


def test_one_patients_many_records_do_not_change_a_proposed_schema() -> None:
    values = [({"mg": at} | ({"drug": "x"} if at % 2 else {}), at) for at in range(20)]
    assert propose_schema(values) == SCHEMA | {"required": ["mg"]}
    assert propose_schema(values + [({"Smith": [1], "drug": None}, "smith")] * 50) == propose_schema(values)


@pytest.mark.parametrize("schema", [{"type": "text"}, {"$ref": "file:///etc/passwd"}, {"pattern": r"(a)\1"}])
def test_a_schema_that_is_invalid_or_unsafe_is_refused(schema: dict[str, Any]) -> None:
    with pytest.raises(InvalidInputError):
        Extraction(schema)


@pytest.mark.parametrize("text", ["428.10", "428.0", "None", "NaN", "True", "(1, 2)"])
def test_a_text_is_not_changed_into_another_value(text: str) -> None:
    assert Extraction({}).normalize(text) == f'"{text}"'


@pytest.mark.parametrize("text", ["428.1", "null", "true", '""'])
def test_a_scalar_is_a_completion(text: str) -> None:
    assert Extraction({}).normalize(text) == text


def test_the_fields_of_nested_entities_are_scored() -> None:
    extraction = Extraction({"type": "object", "properties": {"drugs": {"items": SCHEMA}}})
    found = extraction.score('{"drugs":[{"drug":"x","mg":1}]}', '{"drugs":[{"drug":"x","mg":10}]}')
    assert (found["drugs.f1"], found["drugs.drug.f1"], found["drugs.mg.f1"]) == (0, 1, 0)


def test_a_recursive_schema_has_a_limited_number_of_fields() -> None:
    tree = {"properties": {"left": {"$ref": "#"}, "right": {"$ref": "#"}}}
    assert len(Extraction(tree).field_metrics) == 3 * MAX_JSON_FIELDS


def test_invalid_unicode_rejects_only_its_record() -> None:
    with pytest.raises(InvalidRecordError):
        Extraction({}).normalize("a\ud800")
