"""A site reads and tokenizes its records once per task, yet every change takes effect at the next step."""

import gc
import json
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from contracts.job import JobKind
from tests.support.local_policies import PRIVACY_LIMITS, Hospital, with_privacy
from tests.support.simulated_network import TABLE, SimulatedNetwork, intercept_requests
from tests.support.task_specs import changed
from tier_local.common.errors import SiteRefusalError
from tier_local.common.network import Network
from tier_local.common.rules import Rule
from tier_local.learning.data import records
from tier_local.learning.data.records import Message, Record
from tier_local.learning.kinds.base import RecordEncoder
from tier_local.learning.kinds.module import ModuleKind
from tier_local.learning.training.learner import Learner
from tier_local.messages import Request, Train
from tier_local.runners import commands
from tier_local.runners.in_process import InProcessRunner
from tier_local.site import mechanisms
from tier_local.site.policy.consent import ConsentLedger, TaskParticipation, open_ledger
from tier_local.site.policy.egress import PrivacyEvent, lock_egress_log, read_rows, select_events
from tier_local.site.policy.privacy_budget import TaskAccount
from tier_local.site.policy.schema import read_policy
from tier_local.site.records import RecordCache

pytestmark = pytest.mark.usefixtures("no_memory_limit")
STEPS, PATIENTS = 4, 20
LIMITS = PRIVACY_LIMITS | {"max_total_epsilon": 11.0}
"""Pays for the task once, but not twice."""


def make_rows(patients: range) -> list[dict[str, Any]]:
    return [
        {"fields": {"age": 40 + visit, "label": ["no", "yes"][number % 2]}, "patient": f"{number:032x}"}
        for number in patients
        for visit in range(2)
    ]


class Site:
    """One hospital whose process lives on between jobs.

    Attributes:
        calls: How often each costly function has run.
        patients: How many patients each private step could sample from.
    """

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch, draft: dict[str, Any]) -> None:
        rows = make_rows(range(PATIENTS))
        self.network = SimulatedNetwork(folder, [rows], draft, gradient_averaging=True, steps=STEPS)
        self.hospital, self.runner = self.network.hospitals["hospital-1"], InProcessRunner()
        self.calls, self.patients, self.patch = Counter[str](), list[int](), patch
        self.spy(records, "_read")
        self.spy(ModuleKind, "encode_record")
        sum_gradients = Learner.sum_clipped_gradients

        def count_patients(learner: Learner, adapter: Any, examples: Any, patients: Any, *rest: Any) -> Any:
            assert sum(map(len, patients)) == len(examples)
            self.patients.append(len(patients))
            return sum_gradients(learner, adapter, examples, patients, *rest)

        patch.setattr(Learner, "sum_clipped_gradients", count_patients)

    def spy(self, owner: object, name: str) -> None:
        function = getattr(owner, name)

        def count(*arguments: Any, **options: Any) -> Any:
            self.calls[name] += 1
            return function(*arguments, **options)

        self.patch.setattr(owner, name, count)

    def run(self, kind: JobKind = "train", round_number: int = 1) -> None:
        network = self.network
        job = commands.describe_job(kind, network.spec, network.initial, round_number=round_number)
        commands.run_job(Network.read(network.file), *job, network.trained.parent, self.runner)

    def train(self, before_third_step: Callable[[], object]) -> None:
        def change(_: str, request: Request, __: Any) -> dict[str, Any]:
            if isinstance(request, Train) and request.inner_round.number == 3:
                before_third_step()
            return {}

        intercept_requests(self.patch, change)
        self.run()

    def count_uses(self, patient: int) -> int:
        with open_ledger(self.hospital.state) as ledger:
            return len(ledger.find_uses(ledger.find_patient_records(patient.to_bytes(16))))


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    site = Site(tmp_path, monkeypatch, with_privacy(TABLE, unit="patient"))
    site.network.permit(privacy=LIMITS)
    with closing(site.runner):
        yield site


def test_only_the_first_step_of_a_round_goes_through_the_records(site: Site) -> None:
    for name in ("log_use", "claim_units", "read_participants", "without_withdrawn"):
        site.spy(ConsentLedger, name)
    site.spy(mechanisms, "group_by_unit")
    site.spy(mechanisms, "with_offsets")
    seen: list[Counter[str]] = []

    def note(_: str, request: Request, __: Any) -> dict[str, Any]:
        if isinstance(request, Train) and request.inner_round.number == 2:
            seen.append(site.calls.copy())
        return {}

    intercept_requests(site.patch, note)
    for round_number in (1, 2):
        site.run(round_number=round_number)
        assert site.calls == seen[-1]
    # One scan that counts the lines, one that parses them, and one that counts the held-out patients for δ.
    assert (site.calls["_read"], site.calls["encode_record"]) == (3, 2 * PATIENTS)
    assert site.patients == [PATIENTS] * 2 * STEPS
    assert len(select_events(read_rows(site.hospital.state), PrivacyEvent)) == 2 * STEPS
    assert site.count_uses(0) == 2


def test_later_votes_and_validations_tokenize_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(tmp_path, monkeypatch, TABLE)
    site.network.permit(share_gradients=True)
    write_records(site, "test.jsonl", range(100, 100 + PATIENTS))
    with closing(site.runner):
        for round_number in (1, 2):
            for kind in ("train", "evaluate", "validate"):
                site.run(kind, round_number)
    assert site.calls["encode_record"] == 3 * 2 * PATIENTS


def test_a_withdrawal_takes_effect_at_the_next_step(site: Site) -> None:
    def withdraw() -> None:
        with open_ledger(site.hospital.state) as ledger:
            ledger.withdraw_patients([bytes(16)], 1)

    site.train(withdraw)
    assert site.patients == [PATIENTS, PATIENTS, PATIENTS - 1, PATIENTS - 1]
    assert site.calls["encode_record"] == 2 * PATIENTS
    assert (site.count_uses(0), site.count_uses(1)) == (1, 2)
    assert bytes(16) not in list_patients_in_memory()


def test_a_withdrawn_record_no_longer_counts_as_too_long(tmp_path: Path) -> None:
    def encode_record(record: Record) -> tuple[Record, int] | None:
        return None if "long" in record.messages[0].content else (record, 0)

    hospital, cache = Hospital(tmp_path).permit(), RecordCache()
    hospital.store(texts := ["long 1", "long 2", "short 1", "short 2", "short 3"])
    kind: Any = SimpleNamespace(encode_record=encode_record)
    kind.encode, counts = partial(RecordEncoder.encode, kind), []
    for text in ("absent", texts[2], texts[0]):
        with open_ledger(hospital.state) as ledger:
            ledger.withdraw(ledger.hash_records([Record((Message(role="user", content=text),), 0)]), 1)
        dataset = hospital.admit().records(kind, cache).selection.training
        counts.append((len(dataset.examples), dataset.too_long))
    assert counts == [(3, 2), (2, 2), (2, 1)]


def test_replaced_records_are_used_and_logged_from_the_next_step(site: Site) -> None:
    encode, old_patients = ModuleKind.encode_record, set[bytes | None]()

    def look_for_old_records(*arguments: Any) -> Any:
        site.patch.setattr(ModuleKind, "encode_record", encode)
        old_patients.update(list_patients_in_memory() & {bytes(16)})
        return encode(*arguments)

    def replace_records() -> None:
        write_records(site, "train.jsonl", range(100, 130))
        site.patch.setattr(ModuleKind, "encode_record", look_for_old_records)

    site.train(replace_records)
    assert site.patients == [PATIENTS, PATIENTS, 30, 30]
    assert (site.count_uses(0), site.count_uses(100)) == (1, 1)
    assert not old_patients


def test_a_changed_policy_takes_effect_at_the_next_step(site: Site) -> None:
    with pytest.raises(SiteRefusalError) as refusal:
        site.train(lambda: site.network.permit(privacy=LIMITS, min_records=2 * PATIENTS + 1))
    assert Rule.MIN_RECORDS.value in str(refusal.value)
    assert site.patients == [PATIENTS, PATIENTS]


@pytest.mark.parametrize("last", ["charge", "enrollment", "waiver"])
def test_a_spent_patient_is_left_out_from_the_next_step(site: Site, last: str) -> None:
    other = changed(site.network.spec, name="other")

    def charge() -> None:
        assert other.privacy is not None
        policy = read_policy(site.hospital.policy_file)
        with lock_egress_log(site.hospital.state) as log:
            account = TaskAccount(log, policy, other.digest, other.privacy, has_waiver=True)
            account.charge_attempt("train", other.privacy.max_steps, log.newest_unix_s)

    def enroll(*patients: bytes) -> None:
        with open_ledger(site.hospital.state) as ledger:
            hashes = set(map(ledger.keyed_hash, patients))
            ledger.add_participants(TaskParticipation(other.digest, is_statistics=False), hashes)

    events: dict[str, Callable[[], None]] = {
        "charge": charge,
        "enrollment": lambda: enroll(bytes(16)),
        "waiver": lambda: site.network.permit(privacy=LIMITS),
    }
    site.network.permit(privacy=LIMITS, datasets={"default": {"privacy_waived": True}})
    enroll()
    for name in events.keys() - {last}:
        events[name]()
    site.train(events[last])
    assert site.patients == [PATIENTS, PATIENTS, PATIENTS - 1, PATIENTS - 1]
    assert site.calls["encode_record"] == 2 * PATIENTS


def write_records(site: Site, name: str, patients: range) -> None:
    lines = (json.dumps(row) + "\n" for row in make_rows(patients))
    (site.hospital.folder / "records" / name).write_text("".join(lines))


def list_patients_in_memory() -> set[bytes | None]:
    return {each.patient for each in gc.get_objects() if type(each) is Record}
