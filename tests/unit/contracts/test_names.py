"""Names have any letters, one spelling, and nothing that a shell, a path or a page would interpret."""

import pytest
from pydantic import TypeAdapter, ValidationError

from contracts.names import DisplayName, TaskName, slugify


@pytest.mark.parametrize(
    "name", ["Universitätsklinikum Köln", "Hôpital d'Aix", "Київ", "東京大学", "दिल्ली", "TNF-β"]
)
def test_any_letters_name_a_network(name: str) -> None:
    assert TypeAdapter(DisplayName).validate_python(name) == name


def test_a_name_has_one_spelling() -> None:
    assert TypeAdapter(TaskName).validate_python("Fru\u0308hwarnung") == "Frühwarnung"
    assert slugify("Große-Frühwarnung") == "grosse-fruhwarnung"


@pytest.mark.parametrize("kind", [DisplayName, TaskName])
@pytest.mark.parametrize(
    "name", ["", "-a", "..", "a/b", "a\n", "a\u202eb", "a\u200bb", "$(a)", "\u0410urora", "a" * 101]
)
def test_signs_and_lookalikes_are_refused(kind: object, name: str) -> None:
    with pytest.raises(ValidationError):
        TypeAdapter(kind).validate_python(name)
