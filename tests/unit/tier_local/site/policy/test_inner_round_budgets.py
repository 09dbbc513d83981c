"""Every inner round's update counts against a hospital's budgets."""

import re
from pathlib import Path
from typing import Any

import pytest

from tests.support.local_policies import (
    PARENT_DIGEST,
    PRIVACY_LIMITS,
    Hospital,
    make_spec,
    make_tensors,
    policy_fields,
    read_texts,
)
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.site.policy.approval import build_grant
from tier_local.site.policy.egress import TrainingEvent, read_rows
from tier_local.site.policy.schema import read_policy
from tier_local.site.policy.task_review import describe_grant, find_risks
from tier_local.site.results import Acceptance, Update

AVERAGE_DIGEST = "0x" + "33" * 32
NO_WORK_LIMITS = policy_fields()["work"]


@pytest.fixture
def hospital(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Hospital:
    # Admission sets this variable for the whole process.
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    return Hospital(tmp_path, spec=make_spec(steps=1000, epochs=1, inner_rounds=5, min_inner_steps=1))


def run_round(hospital: Hospital, records: int = 100) -> None:
    for number in range(1, hospital.spec.training.inner_rounds + 1):
        permit = hospital.admit(inner_round=number, start_digest=AVERAGE_DIGEST if number > 1 else None)
        hospital.begin(permit, records)
        permit.release(Update(make_tensors(number)))


@pytest.mark.parametrize("records", [100, 109])
def test_steps_follow_the_rounded_record_count(hospital: Hospital, records: int) -> None:
    work = NO_WORK_LIMITS | {"max_steps_per_day": 25, "max_epochs_per_round": 1}
    run_round(hospital.permit(min_group_records=10, work=work, max_replies_per_day=5), records)
    events = [row.entry for row in read_rows(hospital.state) if isinstance(row.entry, TrainingEvent)]
    logged = [(each.steps, each.parent_digest) for each in events]
    assert logged == [(5, PARENT_DIGEST)] + [(5, AVERAGE_DIGEST)] * 4


@pytest.mark.parametrize(
    ("policy", "rule"),
    [
        ({"work": NO_WORK_LIMITS | {"max_steps_per_day": 24}}, Rule.STEPS_PER_DAY),
        ({"max_replies_per_day": 4}, Rule.REPLIES_PER_DAY),
    ],
)
def test_round_that_cannot_finish_spends_nothing(
    hospital: Hospital, policy: dict[str, Any], rule: Rule
) -> None:
    with pytest.raises(PolicyRefusalError) as caught:
        run_round(hospital.permit(**policy))
    assert caught.value.rule is rule
    assert not read_rows(hospital.state)


def test_epoch_limit_holds_when_few_of_the_lines_are_usable(hospital: Hospital) -> None:
    hospital.spec = make_spec()
    hospital.permit(work=NO_WORK_LIMITS | {"max_epochs_per_round": 1}).store(["usable"] * 10 + [" "] * 90)
    hospital.admit(type="precheck").release(Acceptance())
    with pytest.raises(PolicyRefusalError) as caught:
        read_texts(hospital.admit())
    assert caught.value.rule is Rule.EPOCHS_PER_ROUND


@pytest.mark.parametrize(
    ("settings", "is_risky"),
    [
        ({"inner_rounds": 10}, False),
        ({"inner_rounds": 11}, True),
        ({"epochs": 0.001}, False),
        ({"epochs": 1, "min_inner_steps": 9}, True),
    ],
)
def test_review_judges_the_shortest_possible_update(
    hospital: Hospital, settings: dict[str, float], is_risky: bool
) -> None:
    risks = find_risks(make_spec(steps=100, **settings), read_policy(hospital.permit().policy_file))
    assert ("few_steps" in {risk.code for risk in risks}) == is_risky


@pytest.mark.parametrize(
    ("limits", "days"),
    [
        ({}, "1"),
        ({"max_replies_per_day": 500}, "5"),
        ({"max_replies_per_day": 500, "work": NO_WORK_LIMITS | {"max_steps_per_day": 10_000}}, "20"),
    ],
)
def test_review_shows_the_days_that_the_strictest_daily_limit_needs(
    hospital: Hospital, limits: dict[str, Any], days: str
) -> None:
    policy = read_policy(hospital.permit(**limits).policy_file)
    facts = describe_grant(hospital.spec, build_grant("stays", rounds=200), policy)
    assert re.findall(r"\d+", facts["Days needed"])[0] == days


def test_review_warns_about_gradient_averaging(hospital: Hospital) -> None:
    risks = find_risks(make_spec(gradient_averaging=True), read_policy(hospital.permit().policy_file))
    assert "gradient_averaging" in {risk.code for risk in risks}


def test_gradient_averaging_needs_a_waiver(hospital: Hospital) -> None:
    hospital.spec = make_spec(gradient_averaging=True)
    with pytest.raises(PolicyRefusalError) as caught:
        hospital.permit(share_gradients=True, privacy=PRIVACY_LIMITS).admit()
    assert caught.value.rule is Rule.PRIVACY
