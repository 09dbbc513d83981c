"""Multiple-choice data: matching answers to options by letter, text, or zero- or one-based index.

A single answer is ambiguous: "3" can be an index or an option's text, and "A" can be a blood group. The
convention is therefore inferred from all rows of a file.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from string import ascii_uppercase

OptionParser = Callable[[str, Sequence[str]], int | None]
"""Takes an answer and the options; returns the index of the option it refers to, or None."""


def match_letter(answer: str, options: Sequence[str]) -> int | None:
    """Return the option index for an answer such as `B`, `b)` or `B. <option text>`, or None.

    The text must be that option's, so "E. coli" is not read as the fifth option.
    """
    letter = re.fullmatch(r"\(?([A-Za-z])[).:]?", answer)
    if letter is not None:
        return _index_if_valid(ascii_uppercase.index(letter[1].upper()), options)
    return match_text(answer, [f"{a}. {option}" for a, option in zip(ascii_uppercase, options, strict=False)])


def match_text(answer: str, options: Sequence[str]) -> int | None:
    """Return the index of the option whose text equals the answer, or None."""
    return options.index(answer) if answer in options else None


def match_zero_based(answer: str, options: Sequence[str]) -> int | None:
    """Return the option index for a numeric answer that counts from 0, or None."""
    return _index_if_valid(int(answer), options) if answer.isdecimal() else None


def match_one_based(answer: str, options: Sequence[str]) -> int | None:
    """Return the option index for a numeric answer that counts from 1, or None."""
    return _index_if_valid(int(answer) - 1, options) if answer.isdecimal() else None


_PARSERS: tuple[OptionParser, ...] = (match_letter, match_text, match_zero_based, match_one_based)


def infer_option_parser(rows: Iterable[tuple[str, Sequence[str]]]) -> OptionParser | None:
    """Infer whether a dataset's answers name an option by letter, text, or zero- or one-based number.

    Args:
        rows: Each multiple-choice row's answer and its options.

    Returns:
        The `match_*` function that resolves the most answers to an option, or None if the answers are numbers
            that fit counting from 0 and from 1 equally well.
    """
    matches = Counter(
        parser for answer, options in rows for parser in _PARSERS if parser(answer, options) is not None
    )
    best = max(_PARSERS, key=lambda parser: matches[parser])
    return (
        None if best is match_zero_based and matches[match_zero_based] == matches[match_one_based] else best
    )


def format_question(question: str, options: Sequence[str]) -> str:
    """Format a question, followed by its options labelled A, B, C and so on."""
    lines = (f"{letter}. {option}" for letter, option in zip(ascii_uppercase, options, strict=False))
    return "\n".join([f"Question: {question}", "Options:", *lines])


def _index_if_valid(index: int, options: Sequence[str]) -> int | None:
    return index if 0 <= index < len(options) else None
