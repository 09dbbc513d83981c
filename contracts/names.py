"""The names that people give to networks, tasks, users and tokens, in any script."""

import re
import unicodedata
from functools import partial
from typing import Annotated, LiteralString

from pydantic import AfterValidator, Field
from pydantic_core import PydanticCustomError

_LOOKALIKE_SCRIPTS = {"LATIN", "GREEK", "CYRILLIC"}
_TO_LATIN = str.maketrans(
    "\u0430\u0435\u043e\u0440\u0441\u0443\u0445\u0456\u0458\u0455"
    "\u0410\u0412\u0415\u041a\u041c\u041d\u041e\u0420\u0421\u0422\u0425\u0406\u0408\u0405"
    "\u03bf\u03bd\u0391\u0392\u0395\u0396\u0397\u0399\u039a\u039c\u039d\u039f\u03a1\u03a4\u03a5\u03a7",
    "aeopcyxijsABEKMHOPCTXIJSovABEZHIKMNOPTYX",
)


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


def look_alike(one: str, other: str) -> bool:
    """Return whether two names are equal but for Cyrillic or Greek letters that look like Latin ones."""
    return one.translate(_TO_LATIN) == other.translate(_TO_LATIN)


def slugify(name: str) -> str:
    """Return a name in lowercase ASCII letters, digits and hyphens. It is empty if it has none of those."""
    letters = (
        each for each in unicodedata.normalize("NFKD", name.casefold()) if not unicodedata.combining(each)
    )
    return re.sub("[^a-z0-9]+", "-", "".join(letters)).strip("-")
