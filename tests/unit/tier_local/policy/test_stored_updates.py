"""Noise is fresh for each assignment; a retry resends the stored bytes and is charged once."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from collegium.system.files import partial_path
from contracts.adapter.manifest import Tensors
from tests.support.local_policies import FLOOR, MANIFEST, Hospital, make_spec, make_tensors
from tier_local.errors import JobFailedError
from tier_local.policy import consent
from tier_local.policy.egress import EgressEvent, EgressLog, read_rows
from tier_local.policy.enforcer import SiteResult
from tier_local.policy.stored_updates import MAX_STORED_UPDATES, UPDATES_FOLDER
from tier_local.training.records import read_records

PARENT = make_tensors(1)
PRIVACY = FLOOR | {"max_epsilon_per_year": 1000.0}
UPDATES = {"ordinary": make_tensors(2), "zero": PARENT, "diverged": make_tensors(2, np.nan)}


@pytest.fixture
def hospital(tmp_path: Path) -> Hospital:
    (tmp_path / "train.jsonl").write_text('{"text": "one", "label": "a"}\n{"text": "two", "label": "b"}\n')
    return Hospital(tmp_path).permit(privacy=PRIVACY)


def reply(
    hospital: Hospital, trained: Tensors = PARENT, parent: Tensors = PARENT, **job_context: Any
) -> bytes:
    """Return the adapter that a new process releases after training `trained`."""
    enforcer = hospital.enforcer(**job_context)
    enforcer.admit(hospital.spec)
    enforcer.drop_withdrawn(read_records(hospital.folder / "train.jsonl", hospital.spec.data))
    enforcer.begin_work(24)
    return MANIFEST.encode(enforcer.release_result(parent, SiteResult(adapter=trained)).adapter or {})


def charges(hospital: Hospital) -> list[float]:
    entries = [row.entry for row in read_rows(hospital.state)]
    return [
        each.privacy_cost.mu_squared
        for each in entries
        if isinstance(each, EgressEvent) and each.privacy_cost
    ]


@pytest.mark.parametrize("first", UPDATES)
@pytest.mark.parametrize("second", UPDATES)
def test_equality_of_replies_does_not_depend_on_the_update(
    hospital: Hospital, first: str, second: str
) -> None:
    original = reply(hospital, UPDATES[first])
    assert reply(hospital, UPDATES[second]) == original
    assert reply(hospital, UPDATES[second], round_number=2) != original
    assert charges(hospital) == [1.0, 0.0, 1.0]


def test_anything_but_a_retry_gets_new_noise_and_a_new_charge(hospital: Hospital) -> None:
    replies = [
        reply(hospital),
        reply(hospital, parent_digest="0x" + "33" * 32),
        reply(hospital, parent=make_tensors(9)),
        reply(hospital.permit(privacy=PRIVACY | {"clip_norm": 0.5})),
    ]
    hospital.permit(privacy=PRIVACY).spec = make_spec(seed=2)
    replies.append(reply(hospital))
    assert len(set(replies)) == len(replies)
    assert charges(hospital) == [1.0] * len(replies)


def test_new_noise_is_charged_even_if_rounding_gives_the_same_bytes(hospital: Hospital) -> None:
    hospital.permit(privacy=PRIVACY | {"clip_norm": 1e-9})
    huge = {name: np.full_like(values, 60_000) for name, values in PARENT.items()}
    assert reply(hospital, huge, huge) == reply(hospital, huge, huge, round_number=2)
    assert charges(hospital) == [1.0, 1.0]


def test_an_update_from_before_a_withdrawal_is_never_resent(hospital: Hospital) -> None:
    before = reply(hospital)
    record = read_records(hospital.folder / "train.jsonl", hospital.spec.data)[0]
    with consent.open_ledger(hospital.state) as ledger:
        ledger.withdraw(ledger.hash_records([record]), 0)
    after = reply(hospital)
    assert (after != before, reply(hospital) == after) == (True, True)
    assert charges(hospital) == [1.0, 1.0, 0.0]


def test_an_update_that_was_stored_but_not_logged_is_charged_at_the_retry(
    hospital: Hospital, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Killed(BaseException):
        pass

    def die(*_: object) -> None:
        raise Killed

    enforcer = hospital.enforcer()
    enforcer.admit(hospital.spec)
    enforcer.begin_work(24)
    with monkeypatch.context() as patch:
        patch.setattr(EgressLog, "append", die)
        with pytest.raises(Killed):
            enforcer.release_result(PARENT, SiteResult(adapter=PARENT))
    (stored,) = (hospital.state / UPDATES_FOLDER).iterdir()
    assert reply(hospital) == stored.read_bytes()
    assert charges(hospital) == [1.0]


def test_stored_updates_are_limited_and_an_evicted_one_is_charged_again(hospital: Hospital) -> None:
    first = reply(hospital)
    folder = hospital.state / UPDATES_FOLDER
    partial_path(folder / "killed").touch()
    for round_number in range(2, 2 + 3 * MAX_STORED_UPDATES):
        reply(hospital, round_number=round_number)
    assert len(list(folder.iterdir())) == MAX_STORED_UPDATES
    assert reply(hospital) != first
    assert set(charges(hospital)) == {1.0}


def test_corrupt_stored_update_is_not_released(hospital: Hospital) -> None:
    reply(hospital)
    (stored,) = (hospital.state / UPDATES_FOLDER).iterdir()
    stored.write_bytes(stored.read_bytes()[:-1])
    with pytest.raises(JobFailedError):
        reply(hospital)
