"""Patients' identifiers: each names one person in one spelling, or it is refused."""

import re
import unicodedata
from datetime import date, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from tier_local.learning.data.cells import RoundedNumber, parse_text
from tier_local.learning.data.records import InvalidRecordError

_PLACEHOLDER = re.compile(
    r"[\W_]*|-1(\.0+)?|9{8,}|x{3,}|#?n[./ ]*a\.?|k\.? ?a\.?|<na>|\\n|nan|nat|nil|true|false"
    r"|[(<\[]?(null|none|blank|empty|missing|undefined|unk(nown)?|not \w+|anon(ymous|ymi[sz]ed)?|removed"
    r"|redacted|unbekannt|inconnu|onbekend|desconocido|total)[)>\]]?"
)
"""Placeholders for an unknown patient."""
_EXPONENT = re.compile(r"[0-9](?:[.,]([0-9]+))?e(?(1)\+?|\+)([0-9]{1,3})")
"""Matches `3.1e+11` and Java's `1.2345678e7`, but not the hexadecimal `3e11`."""
_DAY, _YEAR = "(0?[1-9]|[12][0-9]|3[01])", "(19|20)[0-9]{2}"
_MONTH = "(Jan|Feb|M[aä]r|Mrz|Apr|Ma[yi]|Jun|Jul|Aug|Sep|O[ck]t|Nov|De[cz])"
_DATE = re.compile(
    rf"({_DAY}(-|\.? )(?i:{_MONTH})([- ]({_YEAR}|[0-9]{{2}}))?|{_MONTH}[- ][0-9]{{2}}"
    rf"|{_DAY}/{_DAY}/[0-9]{{2}}|{_DAY}[-/.]{_DAY}[-/.]{_YEAR}|{_YEAR}[-/.](0[1-9]|1[0-2])[-/.]{_DAY})"
    r"([ T][0-9]{1,2}:[0-9:]+)?"
)
"""A spreadsheet turns both `1-3` and `01/03` into `01-Mar`. In capitals, `MAR-01` is a study's code."""
_MAX_EXACT_DIGITS = 15
"""Of a float, and of a number in Excel."""
_MAX_PADDED_DIGITS = 20


def parse_patient(value: Any) -> str:
    """Return the normalized identifier in a patient column's cell. Raises `InvalidRecordError`."""
    if isinstance(value, date | time) or (isinstance(value, str) and _DATE.fullmatch(value.strip())):
        raise InvalidRecordError("patient", "a date, not an identifier; export the column as text")
    patient = normalize_patient_id(parse_text("patient", value))
    if _PLACEHOLDER.fullmatch(patient):
        raise InvalidRecordError("patient", "empty, or a placeholder such as NA or unknown")
    is_rounded = isinstance(value, RoundedNumber) or (
        isinstance(value, float) and abs(value) >= 10**_MAX_EXACT_DIGITS
    )
    if is_rounded or _EXPONENT.fullmatch(patient):
        raise InvalidRecordError(
            "patient", "a number such as 3.1E+11, which may have lost digits; export the column as text"
        )
    if not (patient.isprintable() and re.fullmatch(r'[^#?",;]+', patient)):
        # A whole CSV row, or an unresolved FHIR reference.
        raise InvalidRecordError("patient", "not one plain identifier, without quotation marks or separators")
    return patient


def normalize_patient_id(identifier: str) -> str:
    """Return a patient's identifier without the parts that depend on how it was exported.

    Consent ledgers store hashes of the result. If it changes for any text, `list_earlier_spellings` must
    return the earlier result.
    """
    # Invisible format characters, such as a byte order mark, come with copied text and joined files.
    identifier = "".join(each for each in identifier if unicodedata.category(each) != "Cf")
    identifier = unicodedata.normalize("NFKC", identifier).casefold().strip()
    # Exports write '007 or ="007", so that a spreadsheet keeps the zeros.
    if guarded := re.fullmatch(r"""'([^']+)'?|="([^"']+)\"""", identifier):
        identifier = (guarded[1] or guarded[2]).strip()
    identifier = re.sub(r"^(.*/)?patient/|/_history/[^/]*$", "", identifier).strip()
    identifier = identifier.removeprefix("urn:uuid:").strip()
    if re.fullmatch(r"\{?[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}\}?", identifier):
        identifier = UUID(identifier).hex
    # Only the groups of an NHS number: elsewhere, 1-23 and 12-3 can be two people.
    identifier = re.sub(r"^([0-9]{3})[ \u2010-]([0-9]{3})[ \u2010-]?([0-9]{4})$", r"\1\2\3", identifier)
    if (found := _EXPONENT.fullmatch(identifier)) and len(found[1] or "") == int(
        found[2]
    ) < _MAX_EXACT_DIGITS:
        identifier = identifier[0] + (found[1] or "")
    # Excel drops a number's leading zeros, pandas appends ".0", and a SQL decimal ".00".
    number = re.fullmatch(r"([0-9]+)(\.0+)?", identifier)
    return (number[1].lstrip("0") or "0") if number else identifier


def list_earlier_spellings(patient: str) -> list[str]:
    """Return the other texts under which releases up to 0.3.0 can have hashed a normalized identifier."""
    plain, exponents = [patient], []
    if re.fullmatch("[0-9a-f]{32}", patient):
        plain.append(str(UUID(patient)))
    elif re.fullmatch(f"[0-9]{{1,{_MAX_PADDED_DIGITS}}}", patient):
        plain += (patient.zfill(width) for width in range(len(patient) + 1, _MAX_PADDED_DIGITS + 1))
        if len(nhs := patient.zfill(10)) == 10:
            plain += (gap.join([nhs[:3], nhs[3:6], nhs[6:]]) for gap in " -")
        short, power = f"{Decimal(patient).normalize():e}".partition("e")[0], len(patient) - 1
        # As R, Java and C write it. Each has all digits, so it is no other patient's rounded number.
        exponents = [
            f"{short}e+{power:02d}",
            f"{short if '.' in short else f'{short}.0'}e{power}",
            f"{patient[0]}.{patient[1:]}e+{power:02d}",
        ]
    return [*(f"'{each}{end}" for each in plain for end in ("", "'")), *dict.fromkeys(exponents)]
