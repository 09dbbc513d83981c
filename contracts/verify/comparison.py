"""Counts facts that agree and stops at the first that does not."""

from contracts.hostile_text import printable
from contracts.verify.verdict import Suspect, WrongFact, fact_name

_MOST_CHARACTERS = 2_400
"""Enough for the digests of sixteen proposals."""


class Disagreement(Exception):
    """A fact is not what it should be."""

    def __init__(self, wrong: WrongFact) -> None:
        super().__init__(wrong.sentence)
        self.wrong = wrong


class Comparison:
    """The facts compared so far, and what could not be compared."""

    def __init__(self, *, lists_facts: bool = False) -> None:
        self._lists_facts = lists_facts
        self.facts: list[str] = []
        self.facts_compared = 0
        self.facts_unchecked = 0
        self.signatures = 0
        self.notes: list[str] = []

    def same(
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
            raise disagreement(
                fact, expected=expected, found=found, round_number=round_number, node=node, suspect=suspect
            )
        if self._lists_facts:
            self.facts.append(f"{fact_name(fact, round_number, node)} is {_text(found)}")

    def unchecked(self, reason: str, *, facts: int = 1) -> None:
        """Count facts that could not be compared, and say why."""
        self.facts_unchecked += facts
        self.notes.append(reason)


def disagreement(
    fact: str,
    *,
    expected: object,
    found: object,
    round_number: int | None = None,
    node: str | None = None,
    suspect: Suspect = Suspect.ENDPOINT,
) -> Disagreement:
    """The error that names a wrong fact."""
    return Disagreement(
        WrongFact(
            fact=fact,
            round=round_number,
            node=node,
            expected=_text(expected),
            found=_text(found),
            suspect=suspect,
        )
    )


def _text(value: object) -> str:
    if value is None:
        return "absent"
    text = str(list(value)) if isinstance(value, tuple) else str(value)
    return printable(text if len(text) <= _MOST_CHARACTERS else text[:_MOST_CHARACTERS] + " …")
