"""Which option an answer names. People write a letter, the option's words, or its number from 0 or from 1.

One answer alone does not say which of these it is: "3" can be an option's number and the words of another
one, and "A" a blood group. All answers of a file together do.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from string import ascii_uppercase

OptionParser = Callable[[str, Sequence[str]], int | None]
"""The place of the option that an answer names, or None."""


def match_letter(answer: str, options: Sequence[str]) -> int | None:
    """``B``, ``b)``, or the letter with the option's own words: "E. coli" is no fifth option."""
    letter = re.fullmatch(r"\(?([A-Za-z])[).:]?", answer)
    if letter is not None:
        return _index_if_valid(ascii_uppercase.index(letter[1].upper()), options)
    return _find_option(
        answer, [f"{a}. {option}" for a, option in zip(ascii_uppercase, options, strict=False)]
    )


def match_text(answer: str, options: Sequence[str]) -> int | None:
    """The option's own words."""
    return _find_option(answer, options)


def match_zero_based(answer: str, options: Sequence[str]) -> int | None:
    """A number, where the first option is 0."""
    return _index_if_valid(int(answer), options) if answer.isdecimal() else None


def match_one_based(answer: str, options: Sequence[str]) -> int | None:
    """A number, where the first option is 1."""
    return _index_if_valid(int(answer) - 1, options) if answer.isdecimal() else None


_PARSERS: tuple[OptionParser, ...] = (match_letter, match_text, match_zero_based, match_one_based)


def infer_option_parser(rows: Iterable[tuple[str, Sequence[str]]]) -> OptionParser | None:
    """What makes sense of the most answers, each of which comes with its options.

    None: they are numbers, and nothing shows which the first option's is.
    """
    matches = Counter(
        parser for answer, options in rows for parser in _PARSERS if parser(answer, options) is not None
    )
    best = max(_PARSERS, key=lambda parser: matches[parser])
    return (
        None if best is match_zero_based and matches[match_zero_based] == matches[match_one_based] else best
    )


def format_question(question: str, options: Sequence[str]) -> str:
    """A question with its options under it, each behind its letter."""
    lines = (f"{letter}. {option}" for letter, option in zip(ascii_uppercase, options, strict=False))
    return "\n".join([f"Question: {question}", "Options:", *lines])


def _index_if_valid(index: int, options: Sequence[str]) -> int | None:
    return index if 0 <= index < len(options) else None


def _find_option(answer: str, options: Sequence[str]) -> int | None:
    return options.index(answer) if answer in options else None
