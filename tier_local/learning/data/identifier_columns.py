"""Detection of the columns that identify people, by their names and by their values."""

import re
import unicodedata
from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from itertools import islice
from statistics import median
from typing import Any

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import parse_category, simplify_number
from tier_local.learning.data.disclosure import MIN_PATIENTS, Tally
from tier_local.learning.data.identifiers import match_patterns
from tier_local.learning.data.layout import Header, Layout, get_nested
from tier_local.learning.data.patient_ids import normalize_patient_id
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.units import split_unit

# These match the result of `split_words`.
_NUMBER = "(id|identifier|no|nr|num|number|nummer|key|uuid|ref|reference)"
_PERSON = "(dicom_patient|patient|patienten|pat|pt|person|subject|participant)"
_OWN_NUMBER = re.compile(
    rf"({_PERSON}_?)?((mrn|nhs|ssn|ahv|bsn|kvnr|passport|social_?security)(_?{_NUMBER})?"
    rf"|(medical_?record|national|chi|versicherten)_?{_NUMBER})|{_PERSON}_?{_NUMBER}|unique_?pid"
)
_FULL_NAME = re.compile(rf"({_PERSON}_?)?(full_?)?name|patient")
_IDENTIFIER_NAMES = {
    "a person's number": rf"^({_OWN_NUMBER.pattern})$|mrn|ssn"
    rf"|(nhs|insurance|policy|member|medicare|account|licen[cs]e|card)_?{_NUMBER}",
    "a person's name": rf"^({_FULL_NAME.pattern})$|(sur|fore|nick|vor|nach|familien|geburts)name|initials"
    rf"|({_PERSON}|first|last|middle|given|family|maiden|full|mother|father|spouse|kin|contact|doctor"
    r"|physician|nurse|gp)(_?s)?_?name|name_(\d+_)?(family|given|first|last)|next_of_kin|prenom|apellidos?",
    "contact details": rf"e?_?mail|(tele)?phone|telefon(nummer)?|tel|fax|(mobile|cell|phone)_?{_NUMBER}",
    "an address": r"add?resse?|addr|anschrift|street|strasse|post(al)?_?code|zip(_?code)?|plz",
    "a birth date": r"dob|birth_?(date(time)?|day)|date_?of_?birth|geb(urts)?_?(datum|tag)",
}
_NUMBER_LIKE = re.compile(
    r"[<>≤≥]?=? ?-?([0-9]{1,3}([.,][0-9]{3})+|[0-9]*)[.,]?[0-9]+(e[-+]?[0-9]+)?", re.IGNORECASE
)
_LONG_NUMBER = re.compile(r"[0-9]{9,}|(19|20)[0-9]{2}[01][0-9][0-3][0-9]")
"""Such as an NHS number, or a date without separators."""
CODE_NAME = re.compile(
    r"(^|_)(id|code|cd|type|category|icd[0-9]*|snomed|drg|race|ethnicity|marital_status)(_?[0-9]+)?$|(item|concept)id$"
)
_LETTER_CODE = re.compile(r"[A-GI-KM-Z][0-9]{2,4}(\.[0-9]{1,3})?|[0-9]{4}[FTU]")
"""ICD-10, HCPCS and CPT. H and L may flag a laboratory value."""
_ICD9_CODE = re.compile(r"V[0-9]{2}\.?[0-9]{0,2}|E[089][0-9]{2}\.?[0-9]?")
_DATE_NAME = re.compile(r"(date(time)?|datum|timestamp|(^|_)(dt|dttm|dtm|dat|at|on))(_|[0-9]*$)")
_DURATION_NAME = re.compile(r"(time|duration|offset|(^|_)(ms|secs?|seconds|mins?|minutes))(_|[0-9]*$)")
_SERIAL_DAYS, _RECENT_DAYS = (10_000, 80_000), (32_874, 51_136)
"""Dates as days since 1900 (Excel), 1960 (SAS, Stata) or 1970 (R); and Excel's years 1990 to 2039."""
_MAX_AGE, _MIN_RANDOM_ID = 120, 10_000
_MAX_CHARACTERS, _MATCHED_VALUES = 80, 200
_NEARLY_ALL = 0.9
_MAX_NAMESAKES = 1.5
"""More patients for each distinct name than chance explains, even in a large table."""


def explain_identifier_name(column: str) -> str | None:
    """Return why a column's name marks it as an identifier; None if it does not."""
    words = split_words(column)
    for kind, pattern in _IDENTIFIER_NAMES.items():
        if re.search(rf"(^|_)({pattern})(_|[0-9]*$)", words):
            return f"named like {kind}"
    return next((f"the header holds an identifier ({kind})" for kind in sorted(match_patterns(column))), None)


def find_identifying_columns(cells: Mapping[str, Sequence[Any]], constant: set[str]) -> dict[str, str]:
    """Return the columns whose values single out patients, each with the reason.

    Args:
        cells: For each column, one cell of each patient.
        constant: The columns that are known to be the same in all records of a patient.
    """
    columns = {name: texts for name, own in cells.items() if (texts := _parse_short_texts(own))}
    formats = {name: reason for name, texts in columns.items() if (reason := _explain_format(texts))}
    found = dict(formats)
    for name, texts in columns.items():
        if name in found:
            continue
        counts = Counter(filter(None, texts))
        is_text = count_number_like(counts) <= (1 - _NEARLY_ALL) * counts.total()
        is_rare = 2 * sum(n for n in counts.values() if n < MIN_PATIENTS) > counts.total()
        if _are_serial_dates(name, counts):
            found[name] = "the values seem to be full dates, as a spreadsheet's serial numbers"
        elif is_rare and 2 * sum(n for text, n in counts.items() if split_unit(text)) > counts.total():
            found[name] = "numbers with their unit; convert them to one unit, and remove it from the cells"
        elif is_text and is_rare:
            found[name] = f"most values belong to fewer than {MIN_PATIENTS} patients"
        elif is_text and any(_is_one_to_one(texts, columns[other]) for other in formats):
            found[name] = "one-to-one with an identifier"
        elif _is_numbering(name, counts, is_constant=name in constant):
            found[name] = "nearly every patient has another whole number"
        elif is_rare and are_codes(name, counts):
            found[name] = f"codes, of which most belong to fewer than {MIN_PATIENTS} patients; group them"
        elif counts.total() < MIN_PATIENTS or 0 < counts.total() - max(counts.values()) < MIN_PATIENTS:
            # Its mean would describe these few, and its header may name them, as in a one-hot encoding.
            found[name] = f"singles out fewer than {MIN_PATIENTS} patients"
    return found


def count_number_like(counts: Mapping[str, int]) -> int:
    """Count the texts that are numbers, also with a decimal comma or as a limit such as `<5`."""
    return sum(count for text, count in counts.items() if _NUMBER_LIKE.fullmatch(simplify_number(text)))


def are_codes(column: str, counts: Mapping[str, int]) -> bool:
    """Return whether a column's numbers are codes, as its name or values such as `V45.8` or `038.9` show."""
    if CODE_NAME.search(split_words(column)) and counts.keys() - {"0", "1"}:
        return True
    whole = {text.partition(".")[0] for text in counts if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text)}
    # A quantity may be padded too, but only to one width.
    has_zeros = any(re.match("0[0-9]{2}", each) for each in whole) and len(set(map(len, counts))) > 1
    return (
        has_zeros
        or sum(bool(_LETTER_CODE.fullmatch(text)) for text in counts) > 1
        or any(map(_ICD9_CODE.fullmatch, counts))
    )


def require_known_patients(layouts: Mapping[RowFile, Layout], *, one_row_per_person: bool) -> None:
    """Check that patients can be counted: by the patient column, or else by the user's word.

    Raises:
        InvalidInputError: Neither is there, or a person's number or name recurs in what would be counted as
            different patients.
    """
    has_column = {"patient" in layout.columns for layout in layouts.values()}
    if len(has_column) > 1:
        raise InvalidInputError("only some of the files have a patient column: give all of them one")
    if has_column == {False} and not one_row_per_person:
        raise InvalidInputError(
            "the data has no patient column, so one patient's values could look common and be published. "
            "Name it with --column patient=NAME, or pass --one-row-per-person if no person has two rows "
            '(in Python: patient="NAME", or one_row_per_person=True)'
        )
    for column, tally in _tally_personal_keys(layouts, one_row_per_person).items():
        patients = tally.count_patients()
        if _FULL_NAME.fullmatch(split_words(column)):
            # A single word may be a family's name.
            own = [count for key, count in patients.items() if not key.isalpha()]
            recurs = len(own) > 1 and sum(own) >= _MAX_NAMESAKES * len(own)
        else:
            # Skips placeholders such as "unknown" and 9999999999. A registry may list somebody twice.
            real = (n for key, n in patients.items() if re.search("[0-9]", key) and len(set(key)) > 1)
            recurs = max(real, default=0) > (1 if one_row_per_person else 2)
        if recurs:
            wrong = "--one-row-per-person" if one_row_per_person else "the patient column"
            raise InvalidInputError(
                f"{wrong} counts rows with the same {column!r} as different people. Use --column "
                f"patient={column} instead, or remove that column if it identifies nobody"
            )


def _tally_personal_keys(layouts: Mapping[RowFile, Layout], by_row: bool) -> dict[str, Tally[str]]:
    """Count, for each column with a person's own number or full name, the supposed patients of each value."""
    tallies: dict[str, Tally[str]] = {}
    for index, (source, layout) in enumerate(layouts.items()):
        file = layout.open(source)
        (patient,) = layout.columns.get("patient", (None,))
        # In a dialogue, the column "patient" is the prompt.
        prompts = layout.columns.get("prompt", ())
        keys = {
            name
            for name in Header(file).names
            if name not in (patient, *prompts)
            and any(each.fullmatch(split_words(name)) for each in (_OWN_NUMBER, _FULL_NAME))
        }
        keys |= {patient} if patient and by_row else set()
        for row in file.rows() if keys else ():
            if isinstance(fields := row.fields, Mapping):
                person: Hashable = (
                    _read_key(fields, patient) if patient and not by_row else (index, row.number)
                )
                for name in sorted(keys):
                    if person and (key := _read_key(fields, name)):
                        tallies.setdefault(name, Tally()).add(key, person)
    return tallies


def _read_key(fields: Mapping[str, Any], column: str) -> str:
    try:
        return " ".join(normalize_patient_id(parse_category(column, get_nested(fields, column))).split())
    except InvalidRecordError:
        return ""


def split_words(name: str) -> str:
    """Convert `NHS-No.` and `nhsNo` to `nhs_no`, without accents."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", name).casefold()
    plain = "".join(each for each in unicodedata.normalize("NFKD", spaced) if not unicodedata.combining(each))
    return "_".join(re.findall(r"[^\W_]+", plain))


def _parse_short_texts(cells: Sequence[Any]) -> list[str] | None:
    """Return the cells as text; None if all are empty, or they hold lists, documents or images."""
    try:
        texts = [simplify_number(parse_category("", cell)) for cell in cells]
    except InvalidRecordError:
        return None
    present = list(filter(None, texts))
    is_short = present and median(map(len, present)) <= _MAX_CHARACTERS
    return texts if is_short and not present[0].startswith("[") else None


def _explain_format(texts: Sequence[str]) -> str | None:
    first = list(islice(filter(None, texts), _MATCHED_VALUES))
    kinds = Counter(kind for text in first for kind in sorted(match_patterns(text)))
    kinds["long number"] = sum(bool(_LONG_NUMBER.fullmatch(normalize_patient_id(text))) for text in first)
    ((kind, count),) = kinds.most_common(1)
    return f"the values are identifiers ({kind})" if 2 * count > len(first) else None


def _are_serial_dates(column: str, counts: Counter[str]) -> bool:
    days = [
        int(found[1])
        for text in counts.elements()
        if (found := re.fullmatch(r"([0-9]{5})([.,][0-9]+)?", text))
    ]
    low, high = _SERIAL_DAYS if _DATE_NAME.search(split_words(column)) else _RECENT_DAYS
    return len(set(days)) > MIN_PATIENTS and sum(low <= day <= high for day in days) >= 0.98 * counts.total()


def _is_one_to_one(texts: Sequence[str], others: Sequence[str]) -> bool:
    keys = list(map(normalize_patient_id, others))
    return MIN_PATIENTS <= len(set(texts)) == len(set(keys)) == len(set(zip(texts, keys, strict=True)))


def _is_numbering(column: str, counts: Counter[str], *, is_constant: bool) -> bool:
    """Return whether whole numbers differ between patients as measurements do not."""
    numbers = [int(text) for text in counts if re.fullmatch("[0-9]{1,18}", text)]
    if len(numbers) < max(MIN_PATIENTS, _NEARLY_ALL * counts.total()) or max(numbers) <= _MAX_AGE:
        return False
    is_serial = max(numbers) - min(numbers) < 2 * len(numbers)
    if _DURATION_NAME.search(words := split_words(column)) and not CODE_NAME.search(words):
        return is_serial
    return is_serial or median(numbers) >= _MIN_RANDOM_ID or (is_constant and len(numbers) == counts.total())
