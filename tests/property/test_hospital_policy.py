"""Property tests for hospital policies: tightening never permits more, and budgets are never exceeded."""

import json
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from contracts.job import JobKind
from contracts.task import TaskSpec
from tests.support.local_policies import (
    NOON_UNIX_S,
    PRIVACY_LIMITS,
    Hospital,
    make_private,
    make_spec,
    make_tensors,
    policy_fields,
)
from tier_local.common.errors import PolicyRefusalError
from tier_local.site.policy.budgets import DAY_S
from tier_local.site.policy.egress import EgressRow, PrivacyEvent, TrainingEvent, read_rows, verify_log
from tier_local.site.policy.schema import AllowedHours, Policy, find_refusals
from tier_local.site.results import Update

DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
MONDAY = datetime(2026, 6, 1, tzinfo=UTC)
SPEC = make_spec()
DIGESTS = (SPEC.digest, *("0x" + f"{number:064x}" for number in range(3)))
PRECISIONS = ("float32", "bfloat16", "float16", "nf4")
TRAINERS = ("builtin", "trl", "house")
Work = tuple[TaskSpec, JobKind]


def change_spec(spec: TaskSpec, **sections: dict[str, Any]) -> TaskSpec:
    """Change fields of the task's sections, whether or not they can be combined."""
    changed = {name: getattr(spec, name).model_copy(update=fields) for name, fields in sections.items()}
    return spec.model_copy(update=changed)


def allowlists(choices: Sequence[str]) -> st.SearchStrategy[str | tuple[str, ...]]:
    """Return a strategy for the values of a policy's allowlist."""
    return st.one_of(st.just("any"), st.lists(st.sampled_from(choices), min_size=1, max_size=3).map(tuple))


clock_times = st.builds("{:02}:{:02}".format, st.integers(0, 23), st.integers(0, 59))
windows = st.builds(
    lambda days, begins, ends: {"days": days, "start": begins, "end": ends},
    st.lists(st.sampled_from(DAYS), min_size=1, max_size=7),
    clock_times,
    clock_times,
)
policies = st.builds(
    lambda tasks, base_models, precisions, trainers, uses, steps, hours: {
        "tasks": tasks,
        "grant": {"uses": uses},
        "base_models": base_models,
        "precisions": precisions,
        "trainers": trainers,
        "work": {
            "max_steps_per_round": steps,
            "max_epochs_per_round": None,
            "max_steps_per_day": None,
            "max_steps_per_task": None,
        },
        "hours": hours,
    },
    st.lists(st.sampled_from(DIGESTS), max_size=3),
    allowlists(DIGESTS),
    allowlists(PRECISIONS),
    allowlists(TRAINERS),
    st.lists(st.sampled_from(["train", "evaluate"]), min_size=1, max_size=2),
    st.one_of(st.none(), st.integers(1, 100)),
    st.one_of(
        st.none(),
        st.lists(windows, min_size=1, max_size=4).map(lambda w: {"time_zone": "UTC", "windows": w}),
    ),
)
specs = st.just(SPEC) | st.builds(
    change_spec,
    st.just(SPEC),
    base_model=st.fixed_dictionaries(
        {"digest": st.sampled_from(DIGESTS), "precision": st.sampled_from(PRECISIONS)}
    ),
    training=st.fixed_dictionaries({"trainer": st.sampled_from(TRAINERS), "steps": st.integers(1, 100)}),
)
work_requests = st.tuples(specs, st.sampled_from(["train", "evaluate"]))
moments = st.integers(0, 7 * DAY_S - 1).map(lambda second: MONDAY.timestamp() + second)


def parse_policy(fields: dict[str, Any]) -> Policy:
    return Policy.model_validate_json(json.dumps(policy_fields(**fields)))


def violated_rules(policy: Policy, request: Work, now_unix_s: float) -> set[str]:
    return {refusal.rule.value for refusal in find_refusals(policy, *request, now_unix_s)}


LISTS = {"tasks": DIGESTS, "base_models": DIGESTS, "precisions": PRECISIONS, "trainers": TRAINERS}


def tighten(fields: dict[str, Any], how: str) -> dict[str, Any]:
    """Return the policy with one restriction added."""
    if how in LISTS:
        listed, choices = fields[how], LISTS[how]
        return fields | {how: choices[:1] if listed == "any" else listed[:1]}
    if how == "uses":
        return fields | {"grant": {"uses": fields["grant"]["uses"][:1]}}
    if how == "steps":
        steps = fields["work"]["max_steps_per_round"]
        return fields | {"work": fields["work"] | {"max_steps_per_round": max(1, (steps or 100) // 2)}}
    one = {"days": ["monday"], "start": "00:00", "end": "12:00"}
    kept = [one] if fields["hours"] is None else fields["hours"]["windows"][:1]
    return fields | {"hours": {"time_zone": "UTC", "windows": kept}}


@settings(deadline=None)
@given(policies, work_requests, moments, st.sampled_from([*LISTS, "uses", "steps", "hours"]))
def test_a_tighter_policy_never_permits_more(
    fields: dict[str, Any], request: Work, now_unix_s: float, how: str
) -> None:
    looser, tighter = parse_policy(fields), parse_policy(tighten(fields, how))
    before, after = (violated_rules(each, request, now_unix_s) for each in (looser, tighter))
    # A task that has lost its grant has no uses to check.
    assert before - ({"datasets"} if "tasks" in after else set()) <= after


@settings(deadline=None)
@given(policies, work_requests, moments)
def test_smaller_request_never_violates_more_rules(
    fields: dict[str, Any], request: Work, now_unix_s: float
) -> None:
    policy = parse_policy(fields)
    spec, use = request
    less = change_spec(spec, training={"steps": spec.training.steps // 2}), use
    # The smaller task has another digest, and so needs an approval of its own.
    assert violated_rules(policy, less, now_unix_s) - {"tasks"} <= violated_rules(policy, request, now_unix_s)


def covered_minutes(window: dict[str, Any]) -> set[int]:
    """Return the minutes that a window covers, counted from Monday 00:00."""
    begins, ends = (int(window[at][:2]) * 60 + int(window[at][3:]) for at in ("start", "end"))
    length = (ends - begins) % 1440 or 1440
    return {
        (DAYS.index(day) * 1440 + begins + minute) % (7 * 1440)
        for day in window["days"]
        for minute in range(length)
    }


@given(st.lists(windows, min_size=1, max_size=4), st.integers(0, 7 * 1440 - 1))
def test_permitted_hours_equal_the_union_of_their_windows(
    window_list: list[dict[str, Any]], minute: int
) -> None:
    hours = AllowedHours.model_validate_json(json.dumps({"time_zone": "UTC", "windows": window_list}))
    moment = (MONDAY + timedelta(minutes=minute)).timestamp()
    assert hours.contains(moment) is (minute in set().union(*map(covered_minutes, window_list)))


# Sequences of jobs

history_steps = st.lists(
    st.tuples(
        st.sampled_from(["leaves", "leaves again", "dies before the work", "dies before the door"]),
        # The clock jumps forward by up to half a year, or back by more or less than NTP would correct.
        st.one_of(st.integers(0, 365 * DAY_S // 2), st.integers(-2000, 0)),
    ),
    min_size=1,
    max_size=25,
)
MAX_STEPS_PER_DAY = 35


@settings(max_examples=25, deadline=None)
@given(history_steps)
def test_no_job_sequence_exceeds_a_step_or_privacy_budget(history: Sequence[tuple[str, int]]) -> None:
    with TemporaryDirectory() as folder:
        hospital = Hospital(Path(folder))
        (hospital.folder / "records").mkdir()
        work = {
            "max_steps_per_round": None,
            "max_epochs_per_round": None,
            "max_steps_per_day": MAX_STEPS_PER_DAY,
            "max_steps_per_task": None,
        }
        hospital.permit(privacy=PRIVACY_LIMITS, work=work).spec = make_private(hospital.spec)
        hospital.now_unix_s = NOON_UNIX_S
        left: list[bytes] = []
        for seed, (what, seconds) in enumerate(history):
            hospital.now_unix_s += seconds
            _apply_step(hospital, what, seed, left)
        if (hospital.state / "egress.jsonl").exists():
            _require_within_budgets(hospital, read_rows(hospital.state), left)


def _apply_step(hospital: Hospital, what: str, seed: int, left: list[bytes]) -> None:
    try:
        round_number = 1 if what == "leaves again" else seed + 2
        permit = hospital.admit("train", round_number=round_number)
        if what == "dies before the work":
            return
        hospital.begin(permit)
        if what == "dies before the door":
            return
        adapter = make_tensors(0 if what == "leaves again" else seed + 1)
        permit.release(Update(adapter))
        left.append(hospital.spec.manifest.encode(adapter))
    except PolicyRefusalError:
        pass


def _require_within_budgets(hospital: Hospital, rows: Sequence[EgressRow], left: Sequence[bytes]) -> None:
    assert verify_log(hospital.state, rows) == ()
    times = [row.entry.time_unix_s for row in rows]
    assert times == sorted(times)
    for row in rows:
        now_unix_s = row.entry.time_unix_s
        steps = [
            other.entry.steps
            for other in rows
            if isinstance(other.entry, TrainingEvent)
            and now_unix_s - DAY_S < other.entry.time_unix_s <= now_unix_s
        ]
        assert sum(steps) <= MAX_STEPS_PER_DAY
    charges = [row.entry for row in rows if isinstance(row.entry, PrivacyEvent)]
    assert all(each.task_total.epsilon <= each.settings.epsilon for each in charges)
    assert len(charges) >= len(set(left))
