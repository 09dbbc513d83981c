"""An identifier names one person, or is refused. A ledger of an earlier release still recognizes them."""

import datetime
import unicodedata

import pytest

from tier_local.learning.data.cells import RoundedNumber
from tier_local.learning.data.patient_ids import normalize_patient_id, parse_patient
from tier_local.learning.data.records import InvalidRecordError, Message, Record
from tier_local.site.policy.consent import TaskParticipation, open_ledger

UUID = "0f8fad5b-d9cb-469f-a165-70867728950e"


def test_spellings_of_an_identifier_are_one_patient():
    patients = [
        [UUID, f"Patient/ URN:UUID:{UUID}", f"{{{UUID.upper()}}}", UUID.replace("-", ""), f"'{UUID}"],
        ["mrn7", "Patient/MRN7/_history/2", "Mrn\N{FULLWIDTH DIGIT SEVEN} ", "'MRN7'"],
        ["099 000 0018", "099-000-0018", "990000018.0", "\ufeff990000018.00", 990000018.0, "9.90000018E8"],
        ["00004000", "'00004000", '="00004000"', 4000],
        ["-17", "'-17"],
        ["1-23"],
        ["12-3"],
        ["3e11"],
        ["MAR-01"],
        ["01-02-03"],
        ["20240301"],
        [0],
        [2**60],
        [2**60 + 1],
    ]
    found = [each for spellings in patients for each in set(map(parse_patient, spellings))]
    assert len(found) == len(set(found)) == len(patients)
    # Registration normalizes twice, and a withdrawal once.
    assert list(map(normalize_patient_id, found)) == found


@pytest.mark.parametrize(
    "cell",
    [
        *(None, "", "NA", "n/a", "#N/A", "null", "None", ".", "--", "Unknown", "(blank)", "9999999999", -1),
        *("3.10000E+11", "3,1E+11", "1e+05", "1.234567E7", "1.2345678901234568e+16", 2.0**60),
        *("01-Mar", "Mar-01", "1. Mrz", "01-MAR-24", "3/1/24", "01.03.2024", "2024-03-01 00:00:00"),
        *(RoundedNumber(2**25), datetime.date(2023, 1, 1), True, "1,2", ["1", "2"]),
    ],
)
def test_a_cell_that_names_nobody_or_several_is_refused(cell):
    with pytest.raises(InvalidRecordError, match=r"^patient"):
        parse_patient(cell)


def note(text, patient=None):
    return Record((Message(role="user", content=text),), 0, patient)


@pytest.mark.parametrize(
    ("stored", "exported"),
    [
        ("'00004000", "'00004000"),
        ("'00004000", "4000"),
        ("'mrn7'", "MRN7"),
        ("'099 000 0018", "0990000018"),
        (f"'{UUID}", UUID),
        ("1e+05", "100000"),
        ("1.2345678e7", "1.2345678E7"),
        ("1.0e7", "10000000"),
        ("4000", "'004000"),
    ],
)
@pytest.mark.parametrize("trace", ["withdrawal", "budget", "round", "file"])
def test_a_patient_keeps_the_hash_of_an_earlier_release(tmp_path, stored, exported, trace):
    with open_ledger(tmp_path) as ledger:
        earlier = ledger.keyed_hash(b"patient\0" + stored.encode())
        if trace == "withdrawal":
            ledger.withdraw_patients([earlier], 1)
        elif trace == "budget":
            ledger.add_participants(TaskParticipation("task", False), {ledger.keyed_hash(earlier)})
        elif trace == "round":
            ledger.link_patients([note("a", earlier)])
    with open_ledger(tmp_path) as ledger:
        ledger.recall([note("a", earlier)] if trace == "file" else [], 2)
        assert ledger.hash_patient(parse_patient(exported)) == earlier
        assert ledger.hash_patient("40000") != earlier


def test_of_two_earlier_hashes_both_are_found_and_a_withdrawn_one_decides(tmp_path):
    with open_ledger(tmp_path) as ledger:
        plain, guarded = (ledger.keyed_hash(b"patient\0" + each) for each in (b"7", b"'007"))
        ledger.link_patients([note("a", plain), note("b", guarded)])
        assert ledger.find_patient_hashes("7") == [plain, guarded]
        ledger.withdraw_patients([guarded], 1)
        assert ledger.hash_patient("7") == guarded


def test_two_earlier_hashes_of_a_patient_share_one_budget(tmp_path):
    tasks = [TaskParticipation(name, False) for name in "abc"]
    with open_ledger(tmp_path) as ledger:
        plain, guarded = (ledger.keyed_hash(ledger.keyed_hash(b"patient\0" + x)) for x in (b"7", b"'007"))
        ledger.add_participants(tasks[0], {plain})
        ledger.add_participants(tasks[1], {guarded, stranger := bytes(16)})
        chosen = ledger.hash_patient("7")
    with open_ledger(tmp_path) as ledger:
        assert ledger.hash_patient("7") == chosen
        ledger.add_participants(tasks[2], {guarded})
        both = {plain, guarded}
        assert ledger.read_participants() == dict(zip(tasks, [both, both | {stranger}, both], strict=True))


def test_a_record_withdrawn_with_decomposed_accents_stays_withdrawn(tmp_path):
    whole, mixed = note(unicodedata.normalize("NFD", "fièvre")), note("œde\u0300me léger")
    exported = [note("fièvre"), note("œdème léger"), note("fiévre")]
    with open_ledger(tmp_path) as ledger:
        ledger.withdraw(ledger.hash_records([whole, mixed]), 1)
        ledger.recall([mixed], 2)
        assert ledger.without_withdrawn(exported) == exported[2:]
