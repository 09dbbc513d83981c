"""Counts facts that agree and stops at the first that does not."""

from dataclasses import is_dataclass
from enum import Enum

from pydantic import BaseModel

from collegium.verify.verdict import Suspect, WrongFact, format_fact
from contracts.sanitize import sanitize_line

_MAX_CHARACTERS = 12_000
"""Enough for the addresses of 256 seats."""


class MismatchError(Exception):
    """A fact is not what it should be."""

    def __init__(self, wrong: WrongFact) -> None:
        super().__init__(wrong.message)
        self.wrong = wrong


class Comparison:
    """The facts compared so far, and what could not be compared."""

    def __init__(self, *, list_facts: bool = False) -> None:
        self._list_facts = list_facts
        self.facts: list[str] = []
        self.facts_compared = 0
        self.actions = 0
        self.signatures = 0
        self.notes: list[str] = []

    def assert_equal(
        self,
        fact: str,
        *,
        expected: object,
        found: object,
        round_number: int | None = None,
        node: str | None = None,
        suspect: Suspect = Suspect.ENDPOINT,
    ) -> None:
        """Count a fact that is as expected.

        Raises:
            Disagreement: it is not.
        """
        self.facts_compared += 1
        if expected != found:
            raise build_mismatch(
                fact, expected=expected, found=found, round_number=round_number, node=node, suspect=suspect
            )
        if self._list_facts:
            self.facts.append(f"{format_fact(fact, round_number, node)} is {_text(found)}")

    def assert_fields_equal(
        self, fact: str, expected: object, found: object, round_number: int | None = None
    ) -> None:
        """As ``same``; a struct is compared field by field, so that the wrong one is named."""
        if _is_struct(expected) and type(found) is type(expected):
            for name, part in vars(expected).items():
                self.assert_fields_equal(f"{fact}.{name}", part, getattr(found, name), round_number)
        elif isinstance(expected, tuple) and isinstance(found, tuple) and any(map(_is_struct, expected)):
            self.assert_fields_equal(f"the length of {fact}", len(expected), len(found), round_number)
            for index, part in enumerate(expected):
                self.assert_fields_equal(f"{fact}[{index}]", part, found[index], round_number)
        else:
            self.assert_equal(fact, expected=expected, found=found, round_number=round_number)

    def require(self, condition: str, holds: bool, round_number: int | None = None) -> None:
        """As ``same``, for a condition without which the contracts refuse a call."""
        self.assert_equal(f"whether {condition}", expected=True, found=holds, round_number=round_number)

    def note_unchecked(self, reason: str) -> None:
        """Count a fact that could not be compared, and say why."""
        self.notes.append(reason)


def build_mismatch(
    fact: str,
    *,
    expected: object,
    found: object,
    round_number: int | None = None,
    node: str | None = None,
    suspect: Suspect = Suspect.ENDPOINT,
) -> MismatchError:
    """The error that names a wrong fact."""
    return MismatchError(
        WrongFact(
            fact=fact,
            round=round_number,
            node=node,
            expected=_text(expected),
            found=_text(found),
            suspect=suspect,
        )
    )


def _is_struct(value: object) -> bool:
    return is_dataclass(value) or isinstance(value, BaseModel)


def _text(value: object) -> str:
    if value is None:
        return "absent"
    if isinstance(value, Enum):
        return value.name
    text = f"[{', '.join(map(_text, value))}]" if isinstance(value, tuple) else str(value)
    return sanitize_line(text if len(text) <= _MAX_CHARACTERS else text[:_MAX_CHARACTERS] + " …")
