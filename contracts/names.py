"""The names that people give to networks, tasks, users and tokens, in any script."""

import re
import unicodedata
from functools import partial
from typing import Annotated, LiteralString

from pydantic import AfterValidator, Field
from pydantic_core import PydanticCustomError

_LOOKALIKE_SCRIPTS = {"LATIN", "GREEK", "CYRILLIC"}


def _parse_name(text: str, separators: str, code: LiteralString, rule: LiteralString) -> str:
    """Return a name in its composed form (NFC), so that it has one spelling."""
    name = unicodedata.normalize("NFC", text)
    is_valid = all(each in separators or unicodedata.category(each)[0] in "LMN" for each in name)
    if not (is_valid and name[0].isalnum() and len(name) <= len(text)):
        raise PydanticCustomError(code, rule)
    for word in re.split(f"[{re.escape(separators)}]", name):
        if len({unicodedata.name(each, "").partition(" ")[0] for each in word} & _LOOKALIKE_SCRIPTS) > 1:
            raise PydanticCustomError(
                "mixed_scripts", "A word must not mix Latin, Greek and Cyrillic letters, which look alike"
            )
    return name


_DISPLAY_RULE = "A name starts with a letter or digit, and has only those, spaces and the signs . _ - '"
_TASK_RULE = "A task's name starts with a letter or digit, and has only those and hyphens"

DisplayName = Annotated[
    str,
    Field(min_length=1, max_length=100),
    AfterValidator(partial(_parse_name, separators=" ._-'", code="invalid_name", rule=_DISPLAY_RULE)),
]
TaskName = Annotated[
    str,
    Field(min_length=1, max_length=64),
    AfterValidator(partial(_parse_name, separators="-", code="invalid_task_name", rule=_TASK_RULE)),
]
"""Safe as a file's name and in a shell."""


def slugify(name: str) -> str:
    """Return a name in lowercase ASCII letters, digits and hyphens. It is empty if it has none of those."""
    letters = (
        each for each in unicodedata.normalize("NFKD", name.casefold()) if not unicodedata.combining(each)
    )
    return re.sub("[^a-z0-9]+", "-", "".join(letters)).strip("-")
