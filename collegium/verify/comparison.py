"""Compares recomputed values with reported ones, counts them, and stops at the first mismatch."""

from dataclasses import is_dataclass
from enum import Enum

from pydantic import BaseModel

from collegium.verify.verdict import Suspect, WrongFact, format_fact
from contracts.sanitize import sanitize_line

_MAX_CHARACTERS = 12_000
"""Enough for the addresses of 256 seats."""


class MismatchError(Exception):
    """A reported value differs from the recomputed one. ``wrong`` describes it."""

    def __init__(self, wrong: WrongFact) -> None:
        super().__init__(wrong.message)
        self.wrong = wrong


class Comparison:
    """The running record of one verification: facts compared, and notes on those that could not be.

    Args:
        list_facts: Also keep a description of every fact that agrees.
    """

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
        """Check that a reported value equals the recomputed one, and count the comparison (a *fact*).

        Args:
            fact: Its name in messages, such as "the seed".
            expected: The recomputed value.
            found: The reported value.
            round_number: The round that it belongs to, if any.
            node: The node that it belongs to, if any.
            suspect: Who is most likely responsible for a mismatch.

        Raises:
            MismatchError: The values differ.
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
        """Check that a reported value equals the recomputed one, comparing structs field by field.

        Each field counts as one comparison.

        Args:
            fact: The name of the whole value.
            expected: The recomputed value.
            found: The reported value.
            round_number: The round that it belongs to, if any.

        Raises:
            MismatchError: The values differ. It names the first field that does.
        """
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
        """Check a precondition that the contracts enforce, and count it as one comparison.

        Args:
            condition: The precondition as a clause, such as "the round may be voided".
            holds: Whether it is true.
            round_number: The round that it belongs to, if any.

        Raises:
            MismatchError: ``holds`` is false.
        """
        self.assert_equal(f"whether {condition}", expected=True, found=holds, round_number=round_number)

    def note_unchecked(self, reason: str) -> None:
        """Add a note to the verification's result that says what could not be checked, and why."""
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
    """Build, without raising it, the ``MismatchError`` for a reported value that is not as expected.

    Args:
        fact: The value's name in messages, such as "the seed".
        expected: The recomputed value.
        found: The reported value.
        round_number: The round that it belongs to, if any.
        node: The node that it belongs to, if any.
        suspect: Who is most likely responsible.
    """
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
