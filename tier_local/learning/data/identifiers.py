"""Detection of direct identifiers in free text. It misses some and raises false alarms, so it only warns.

The built-in patterns find identifiers that have a format or a title. Presidio also finds names and places.
"""

import itertools
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache

from tier_local.common.errors import InvalidInputError
from tier_local.common.parallel import map_in_forks

Detector = Callable[[str], set[str]]
"""Returns the kinds of identifier in a text."""

_MONTH = r"(Jan|Feb|M[aä]r|Apr|Ma[iy]|Ju[ln]|Aug|Sep|O[ck]t|Nov|De[cz])[a-z]{0,6}\.?"
# Every repetition is bounded, so that a long record takes linear time.
_PATTERNS = {
    "email address": r"\w@[\w-]{1,63}(\.[\w-]{1,63}){0,4}\.[A-Za-z]{2}",
    "phone number": r"(?<![\w.])(\+\d([ ()/-]{0,2}\d){7,14}"
    r"|\(?\d{3}\)?[ .-]\d{3}[.-]\d{4}|0\d{2,4}[ /-]\d{6,8})\b",
    "full date": r"\b(\d\d?[./-]\d\d?[./-](19|20)\d\d|\d\d?[./]\d\d?[./]\d\d|(19|20)\d\d[-/.]\d\d[-/.]\d\d"
    rf"|\d\d?\.?[ -]?(?i:{_MONTH})[ -]?(19|20)\d\d|{_MONTH} \d\d?, (19|20)\d\d)(?!\d)",
    "social security number": r"\b\d{3}-\d\d-\d{4}\b",
    "record or insurance number": r"(?i)\b(mrn|nhs|(patient|record|case|insurance|fall|versicherten)[ -]?"
    r"(id|no|nr|number|nummer))\b( number)?[ .:#-]{0,4}[a-z-]{0,4}\d{3}",
    "bank account": r"\b[A-Z]{2}\d\d( ?[A-Z0-9]{4})( ?\d{4}){2}",
    "name with a title": r"\b(Mrs?|Ms|Dr|Prof|Herrn?|Frau)\.? [A-ZÄÖÜ][a-zäöüß]",
}
_PRESIDIO_CHUNK_CHARS, _PROGRESS_TEXTS = 100_000, 200
_PRESIDIO_KINDS = {"PERSON": "name", "LOCATION": "place", "PHONE_NUMBER": "phone number"}


def match_patterns(text: str) -> set[str]:
    """Return the kinds of identifier that the built-in patterns find."""
    return {kind for kind, pattern in _PATTERNS.items() if re.search(pattern, text)}


def load_detector(spacy_model: str | None, progress: Callable[[str], None] = lambda _: None) -> Detector:
    """Return the built-in patterns, combined with Presidio if an installed spaCy model is named.

    Raises:
        InvalidInputError: Presidio or the model is not installed. Nothing is downloaded.
    """
    if spacy_model is None:
        return match_patterns
    try:
        import spacy
        from presidio_analyzer import AnalyzerEngine
        from presidio_analyzer.nlp_engine import SpacyNlpEngine

        language = spacy.load(spacy_model).lang
    except (ImportError, OSError):
        raise InvalidInputError(f"install collegium[presidio] and the spaCy model {spacy_model}") from None
    engine = SpacyNlpEngine(models=[{"lang_code": language, "model_name": spacy_model}])
    analyzer = AnalyzerEngine(nlp_engine=engine, supported_languages=[language])

    counter = itertools.count(1)

    @lru_cache(maxsize=1024)
    def detect(text: str) -> set[str]:
        if (done := next(counter)) % _PROGRESS_TEXTS == 0:
            progress(f"searched {done} texts for identifiers")
        chunks = (text[at : at + _PRESIDIO_CHUNK_CHARS] for at in range(0, len(text), _PRESIDIO_CHUNK_CHARS))
        found = (
            each for chunk in chunks for each in analyzer.analyze(chunk, language, list(_PRESIDIO_KINDS))
        )
        return match_patterns(text) | {_PRESIDIO_KINDS[each.entity_type] for each in found}

    return detect


def count_identifiers(lines: Iterable[bytes], detect: Detector = match_patterns) -> dict[str, int]:
    """Count the records, given as JSON lines, that contain each kind of identifier."""

    def search(line: bytes) -> list[str]:
        return sorted(detect(" ".join(_iter_texts(json.loads(line)))))

    # Presidio's detector counts its progress, and would need its model's memory in every process.
    found = map_in_forks(search, lines) if detect is match_patterns else map(search, lines)
    return dict(Counter(itertools.chain.from_iterable(found)).most_common())


def _iter_texts(value: object) -> Iterator[str]:
    if isinstance(value, str):
        # An image is stored as one long word, and a table's numbers may be strings.
        if " " in value or (len(value) < 100 and not value.replace(".", "", 1).isdigit()):
            yield value
    elif isinstance(value, dict | list):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _iter_texts(part)
