"""The scores of completions that are free text or sets of labels, and the best constant completions."""

import re
import unicodedata
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from decimal import Decimal
from functools import lru_cache
from statistics import fmean

from contracts.validation.statistics import SUPPORTED_NUMBERS
from tier_local.learning.data.records import sample_evenly
from tier_local.learning.kinds.facts import FactSlots, find_best_constant, score_facts, score_share
from tier_local.learning.kinds.language.layouts import NO_LABELS

_UNSPACED_SCRIPTS = ("CJK", "HIRAGANA", "KATAKANA", "THAI", "LAO", "KHMER", "MYANMAR")
_LIST_MARKER = re.compile(r"^[ \t]*\d{1,2}[.)][ \t]+(?=\S)", re.MULTILINE)
_NUMBER = re.compile(r"((?<![^\s(\[:=<>])-)?((?:(?<![^\s(\[:=<>-])\.)?\d+(?:[.,]\d+|'\d{3}(?!\d))*)")
_SIGNS = str.maketrans("\u2212\u066b\u066c\uff0e\u2019\u2009\u202f", "-.'.'''")
"""Other minus signs, decimal points and group separators."""
_NOTATIONS = [
    (re.compile(rf"(\d*|(?!0)\d{{1,3}}(?:[{group}']\d{{2,3}})*[{group}']\d{{3}})(?:[{point}](\d+))?"), group)
    for point, group in (".,", ",.")
]
_MAX_CANDIDATES, _MAX_JUDGES = 16, 64
"""The references that are tried as a constant completion, and those on which they are compared."""


class Reference(str):
    """A reference completion, with the `prompt` that it follows."""

    prompt = ""


# Every resample of a test set scores the same pairs again.
@lru_cache(maxsize=1 << 16)
def score_text(completion: str, reference: str, prompt: str) -> dict[str, float]:
    """Return a free text's exact match, chrF and ROUGE-L, and `SUPPORTED_NUMBERS` if it has a number."""
    known = set().union(*parse_numbers(reference), *parse_numbers(prompt))
    numbers = list(parse_numbers(_LIST_MARKER.sub("", completion)))
    supported = sum(not known.isdisjoint(each) for each in numbers)
    return {
        **_compare_texts(completion, reference),
        "rouge_l": compute_rouge_l(completion, reference),
        **score_share(SUPPORTED_NUMBERS, supported, len(numbers)),
    }


@lru_cache(maxsize=1 << 16)
def score_labels(completion: str, reference: str) -> dict[str, float]:
    """Return the exact match and chrF of a set of labels, and the `score_facts` of its labels."""
    found, expected = parse_labels(completion).keys(), parse_labels(reference).keys()
    counts = len(found & expected), len(found), len(expected)
    return _compare_texts(completion, reference) | score_facts(*counts)


def parse_labels(text: str) -> FactSlots:
    """Return the labels in a completion. The word for having none is not one."""
    return {label: True for label in map(str.strip, text.split(";")) if label not in ("", NO_LABELS)}


def build_constant_labels(references: Sequence[str]) -> str:
    """Return the set of labels with the highest micro F1 against all references."""
    labels = find_best_constant(list(map(parse_labels, references))).facts
    return "; ".join(sorted(map(str, labels))) or NO_LABELS


def choose_constant_texts(references: Sequence[str]) -> list[str]:
    """Return for each record the reference that has the highest mean chrF against the others.

    If only one record has that text, it gets the second best, because it would otherwise match itself.
    """
    counts, judges = Counter(references), sample_evenly(references, _MAX_JUDGES)

    def rate(text: str) -> float:
        others = [each for each in judges if each != text or counts[text] > 1]
        return fmean([_compute_chrf(text, each) for each in others] or [0.0])

    candidates = (text for text, _ in counts.most_common(_MAX_CANDIDATES))
    best, second, *_ = *sorted(candidates, key=rate, reverse=True), ""
    return [second if each == best and counts[best] == 1 else best for each in references]


def compute_rouge_l(completion: str, reference: str) -> float:
    """Return the F1 of the longest common subsequence of words (Lin 2004), without stemming."""
    found, expected = split_words(completion), split_words(reference)
    positions = defaultdict[str, int](int)
    for index, word in enumerate(expected):
        positions[word] |= 1 << index
    # A row of the usual table as one integer, with a 0 wherever the length rises (Hyyrö 2004).
    row = full = (1 << len(expected)) - 1
    for word in found:
        matches = row & positions[word]
        row = ((row + matches) | (row - matches)) & full
    return 2 * (len(expected) - row.bit_count()) / max(1, len(found) + len(expected))


def split_words(text: str) -> list[str]:
    """Return the runs of letters and digits, ignoring case. Scripts without spaces give single letters."""
    parts = []
    for character in unicodedata.normalize("NFKC", text).casefold():
        if unicodedata.category(character)[0] not in "LMN":
            parts.append(" ")
        elif unicodedata.name(character, "").startswith(_UNSPACED_SCRIPTS):
            parts.append(f" {character} ")
        else:
            parts.append(character)
    return "".join(parts).split()


def parse_numbers(text: str) -> Iterator[set[Decimal]]:
    """Yield the values that each number in a text can have, with a decimal point or a decimal comma.

    Most have one, but 1,500 is 1.5 or 1500. The parts of a date such as 12.03.2024 count singly.
    """
    for sign, digits in _NUMBER.findall(text.translate(_SIGNS)):
        readings = ((pattern.fullmatch(digits), group) for pattern, group in _NOTATIONS)
        values = {
            Decimal(f"{sign}0{match[1].replace(group, '')}.{match[2] or 0}".replace("'", ""))
            for match, group in readings
            if match
        }
        yield from [values] if values else ({Decimal(each)} for each in re.findall(r"\d+", digits))


def _compare_texts(completion: str, reference: str) -> dict[str, float]:
    return {"exact_match": float(completion == reference), "chrf": _compute_chrf(completion, reference)}


def _compute_chrf(completion: str, reference: str) -> float:
    """Return the F-score of character n-grams, from 0 to 100 (Popović 2015)."""
    from sacrebleu.metrics.chrf import CHRF

    return float(CHRF().sentence_score(completion, [reference]).score)
