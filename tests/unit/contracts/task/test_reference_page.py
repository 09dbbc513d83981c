"""Keeps `docs/reference/task-spec.md` in step with the models that it describes."""

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Literal, get_args, get_origin

import pytest
from pydantic import BaseModel

from contracts.api.drafts import TemplateTaskRequest
from contracts.protocol.terms import DEFAULT_TERMS, Terms
from contracts.task import TaskSpec
from contracts.task.draft import Draft
from tests.support.paths import REPOSITORY
from tier_local.common.errors import InvalidInputError
from tier_local.learning.tasks.task import Task

PAGE = (REPOSITORY / "docs/reference/task-spec.md").read_text()


def first_code_block(language: str) -> str:
    block: str = re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)[0]
    return block


def keys_and_values(annotation: object) -> Iterator[str]:
    """Yield the JSON keys and literal values of a type, recursively."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        for name, field in annotation.model_fields.items():
            yield field.alias or name
            yield from keys_and_values(field.annotation)
    elif get_origin(annotation) is Literal:
        yield from get_args(annotation)
    else:
        for argument in get_args(annotation):
            yield from keys_and_values(argument)


def test_example_spec_is_valid() -> None:
    spec = TaskSpec.parse(first_code_block("json").encode())

    # That key remains only so that earlier specs keep their digests.
    assert spec.model_fields_set == set(TaskSpec.model_fields) - {"outer_optimiser"}


def test_example_draft_is_valid(tmp_path: Path) -> None:
    draft = tmp_path / "task.toml"
    draft.write_text(first_code_block("toml"))

    assert Task.load(draft).spec.data.kind == "chat"


def test_search_reaches_nested_models() -> None:
    assert {"revision", "dtype", "warmup_steps", "multi_krum"} <= set(keys_and_values(TaskSpec))


@pytest.mark.parametrize("model", [TaskSpec, Draft, TemplateTaskRequest, Terms])
def test_page_names_every_key_and_value(model: type[BaseModel]) -> None:
    missing = {name for name in keys_and_values(model) if not re.search(rf'`"?{re.escape(name)}"?`', PAGE)}

    assert missing == set()


def test_page_gives_the_default_terms() -> None:
    section = PAGE.partition("\n## On-chain terms\n")[2]
    rows = re.findall(r"^\| `(\w+)` \| ([\d,]+)", section, re.MULTILINE)

    documented = {name: int(default.replace(",", "")) for name, default in rows}

    assert documented == {name: value for name, value in DEFAULT_TERMS.items() if isinstance(value, int)}


def test_a_draft_with_a_key_of_noisy_votes_is_refused_by_name(tmp_path: Path) -> None:
    task = Task(tomllib.loads(first_code_block("toml")))
    privacy = {"epsilon": 8, "unit": "record", "vote_clip_nats": 2.0}
    task.update(privacy=privacy, training={"epochs": None}).save(tmp_path / "task.toml")
    with pytest.raises(InvalidInputError, match="vote_clip_nats"):
        Task.load(tmp_path / "task.toml")
