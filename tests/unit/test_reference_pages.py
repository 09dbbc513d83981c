"""The generated reference pages are current, and miss no key."""

from typing import Annotated, Literal

import pytest
from pydantic import BaseModel, Field

from tests.support.reference_pages import render_keys, render_pages


class _Circle(BaseModel):
    """A round shape."""

    kind: Literal["circle"]
    radius: Annotated[int, Field(ge=1, le=9)] = 2
    """From the centre."""


class _Square(BaseModel):
    """A shape with corners.

    Attributes:
        side: Of each edge.
    """

    kind: Literal["square"]
    side: float


class _Drawing(BaseModel):
    shapes: list[_Circle | _Square]
    """From back to front."""


class _Undocumented(BaseModel):
    size: int


def test_the_committed_pages_are_current() -> None:
    stale = [file.name for file, text in render_pages().items() if file.read_text() != text]
    assert not stale, "run `make generate`"


def test_the_variants_of_a_nested_key_share_a_table() -> None:
    lines = render_keys(_Drawing).splitlines()
    assert "| `circle` | A round shape. |" in lines
    assert "| `radius` | integer from 1 up to 9 | `2` | From the centre. *Only for `circle`.* |" in lines
    assert "| `side` | number | required | Of each edge. *Only for `square`.* |" in lines


def test_a_key_without_a_description_is_an_error() -> None:
    with pytest.raises(LookupError, match="size"):
        render_keys(_Undocumented)
