"""Tests for a site's policy enforcer: when it checks the policy, what it logs, what it releases."""

import json
import os
import resource
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from collegium.cli.exit_codes import ExitCode
from contracts.digests import sha256_digest
from contracts.errors import InvalidTaskSpecError
from contracts.task import TaskSpec
from tests.support.local_policies import (
    MANIFEST,
    NOON_UNIX_S,
    PRIVACY_LIMITS,
    Hospital,
    make_spec,
    make_tensors,
    policy_fields,
    unix_s,
)
from tests.support.paths import REPOSITORY
from tier_local.errors import InnerRoundError, InvalidInputError, JobFailedError, PolicyRefusalError
from tier_local.messages import decode_failure, decode_refusal_rule, encode_failure
from tier_local.rules import Rule
from tier_local.site.policy import resources
from tier_local.site.policy.egress import (
    LOG_FILE,
    EgressEvent,
    EgressRow,
    Payload,
    TrainingEvent,
    read_rows,
    verify_log,
)
from tier_local.site.policy.enforcer import (
    CLOCK_TOLERANCE_S,
    AllowAllEnforcer,
    PolicyEnforcer,
    SiteResult,
    create_enforcer,
)
from tier_local.site.policy.schema import ResourceLimits, read_policy
from tier_local.training.scoring import StratumSums

PARENT = make_tensors(1)
DAY_S = 86_400


@pytest.fixture
def hospital(tmp_path: Path) -> Hospital:
    (tmp_path / "records").mkdir()
    return Hospital(tmp_path).permit()


def training_result(seed: int = 2) -> SiteResult:
    return SiteResult(adapter=make_tensors(seed), metrics={"records": 24, "first": 1.5, "last": 0.5})


def evaluation_result() -> SiteResult:
    counts = np.array([3, 4])
    return SiteResult(sums={"parent": StratumSums(np.array([1.5, np.nan]), counts)})


def train(hospital: Hospital, seed: int = 2, records: int = 24, round_number: int = 1) -> SiteResult:
    """Run a complete training job and return the released result."""
    enforcer = hospital.enforcer(round_number=round_number)
    enforcer.admit(hospital.spec)
    enforcer.begin_work(records)
    enforcer.check_still_permitted()
    return enforcer.release_result(training_result(seed))


def evaluate(hospital: Hospital) -> SiteResult:
    enforcer = hospital.enforcer("evaluate")
    enforcer.admit(hospital.spec)
    enforcer.begin_work(8)
    return enforcer.release_result(evaluation_result())


def refused_rule(call: Any, *arguments: Any) -> Rule:
    with pytest.raises(PolicyRefusalError) as caught:
        call(*arguments)
    assert str(caught.value) == f"policy rule {caught.value.rule.value}: {caught.value.rule.public_message}"
    return caught.value.rule


def egress_rows(hospital: Hospital) -> tuple[EgressRow, ...]:
    found = read_rows(hospital.state)
    assert verify_log(hospital.state, found) == ()
    return found


# Permitted jobs


def test_without_privacy_settings_the_adapter_is_released_unchanged_and_logged(hospital: Hospital) -> None:
    left = train(hospital)
    assert MANIFEST.encode(left.adapter or {}) == MANIFEST.encode(make_tensors(2))
    assert left.metrics == training_result().metrics
    work, egress = (row.entry for row in egress_rows(hospital))
    assert isinstance(work, TrainingEvent)
    assert (work.steps, work.task_digest) == (10, hospital.spec.digest)
    assert isinstance(egress, EgressEvent)
    data = MANIFEST.encode(make_tensors(2))
    assert egress.payloads[0] == Payload(kind="adapter", size_bytes=len(data), digest=sha256_digest(data))
    assert egress.payloads[1].kind == "metrics"
    assert (egress.recipient, egress.charge) == ("the server of aurora", None)


def test_evaluation_is_logged(hospital: Hospital) -> None:
    evaluate(hospital)
    (egress,) = (row.entry for row in egress_rows(hospital))
    assert isinstance(egress, EgressEvent)
    assert [part.kind for part in egress.payloads] == ["loss_sums"]


def test_egress_is_logged_before_the_release(hospital: Hospital, monkeypatch: pytest.MonkeyPatch) -> None:
    enforcer = hospital.enforcer()
    enforcer.admit(hospital.spec)
    enforcer.begin_work(24)
    (hospital.state / LOG_FILE).unlink()
    assert refused_rule(enforcer.release_result, training_result()) is Rule.EGRESS_LOG


def test_enforcer_is_used_only_if_the_site_has_a_policy(hospital: Hospital) -> None:
    job_context = hospital.job_context()
    for is_simulated in (False, True):
        enforcer = create_enforcer(
            job_context, hospital.policy_file, hospital.state, is_simulated=is_simulated
        )
        assert isinstance(enforcer, PolicyEnforcer)
    assert isinstance(create_enforcer(job_context, None, None, is_simulated=True), AllowAllEnforcer)


def test_a_deployed_site_without_a_policy_refuses_everything(hospital: Hospital) -> None:
    enforcer = create_enforcer(hospital.job_context(), None, None, is_simulated=False)
    assert refused_rule(enforcer.admit, hospital.spec) is Rule.POLICY_FILE
    assert refused_rule(enforcer.release_result, training_result()) is Rule.POLICY_FILE
    assert "/srv" not in str(enforcer.redact_error(InvalidInputError("/srv/records line 7")))
    hospital.policy_file.unlink()
    assert refused_rule(hospital.enforcer().admit, hospital.spec) is Rule.POLICY_FILE


# Each rule at its checkpoint


def work_limits(**limits: Any) -> dict[str, Any]:
    return {"work": policy_fields(Path("/"))["work"] | limits}


@pytest.mark.parametrize(
    ("changes", "rule"),
    [
        ({"site": "hospital-2"}, Rule.SITE),
        ({"tasks": ["0x" + "ee" * 32]}, Rule.TASKS),
        ({"base_models": ["0x" + "ee" * 32]}, Rule.BASE_MODELS),
        ({"datasets": [{"folder": "/elsewhere", "uses": ["train"]}]}, Rule.DATASETS),
        (work_limits(max_steps_per_round=9), Rule.STEPS_PER_ROUND),
        (work_limits(max_steps_per_day=9), Rule.STEPS_PER_DAY),
        (work_limits(max_steps_per_task=9), Rule.STEPS_PER_TASK),
        (
            {
                "hours": {
                    "time_zone": "UTC",
                    "windows": [{"days": ["sunday"], "start": "00:00", "end": "00:01"}],
                }
            },
            Rule.HOURS,
        ),
        ({"privacy": PRIVACY_LIMITS}, Rule.PRIVACY),
        ({"unheard_of": 1}, Rule.POLICY_FILE),
    ],
)
def test_rules_checked_before_records_are_opened(
    hospital: Hospital, changes: dict[str, Any], rule: Rule
) -> None:
    hospital.permit(**changes)
    assert refused_rule(hospital.enforcer().admit, hospital.spec) is rule


@pytest.mark.parametrize(
    ("changes", "rule"),
    [
        ({"min_records": 25}, Rule.MIN_RECORDS),
        (work_limits(max_epochs_per_round=1.66), Rule.EPOCHS_PER_ROUND),
    ],
)
def test_rules_checked_after_records_are_counted(
    hospital: Hospital, changes: dict[str, Any], rule: Rule
) -> None:
    hospital.permit(**changes)
    enforcer = hospital.enforcer()
    enforcer.admit(hospital.spec)
    assert refused_rule(enforcer.begin_work, 24) is rule
    assert not (hospital.state / LOG_FILE).read_bytes(), "no step was begun"


def test_completion_length_limit_is_enforced(hospital: Hospital) -> None:
    hospital.permit(max_completion_tokens=20)
    enforcer = hospital.enforcer()
    enforcer.admit(hospital.spec)
    assert enforcer.trainable_mask([20, 21, 0]) == [True, False, True]
    assert enforcer.trainable_mask([21, 400]) == [False, False]
    hospital.permit()
    assert enforcer.trainable_mask([21, 400]) == [True, True]


def test_epochs_use_the_effective_batch_size(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_epochs_per_round=10))
    enforcer = hospital.enforcer()
    enforcer.admit(hospital.spec)
    enforcer.begin_work(2)  # batches of 2 at most: 10 steps are 10 epochs


@pytest.mark.parametrize(
    "changes",
    [{"tasks": ["0x" + "ee" * 32]}, {"min_records": 25}, {"site": "hospital-2"}, {"unheard_of": 1}],
)
def test_policy_tightened_during_a_job_blocks_the_result(hospital: Hospital, changes: dict[str, Any]) -> None:
    enforcer = hospital.enforcer()
    enforcer.admit(hospital.spec)
    enforcer.begin_work(24)
    hospital.permit(**changes)
    refused_rule(enforcer.release_result, training_result())
    assert [row.entry.kind for row in egress_rows(hospital)] == ["training"], "nothing has left"


@pytest.mark.parametrize("moment", ["admit", "begin_work", "check_still_permitted", "release_result"])
def test_the_kill_switch_works_at_every_moment(hospital: Hospital, moment: str) -> None:
    enforcer = hospital.enforcer()
    steps: dict[str, Any] = {
        "admit": lambda: enforcer.admit(hospital.spec),
        "begin_work": lambda: enforcer.begin_work(24),
        "check_still_permitted": enforcer.check_still_permitted,
        "release_result": lambda: enforcer.release_result(training_result()),
    }
    for name, step in steps.items():
        if name == moment:
            (hospital.folder / "STOP").touch()
            assert refused_rule(step) is Rule.KILL_SWITCH
            return
        step()


def test_work_stops_when_the_permitted_hours_end(hospital: Hospital) -> None:
    window = {"days": ["monday"], "start": "08:00", "end": "10:00"}
    hospital.permit(hours={"time_zone": "UTC", "windows": [window]})
    hospital.now_unix_s = unix_s("2026-06-01 09:59")
    enforcer = hospital.enforcer()
    enforcer.admit(hospital.spec)
    enforcer.begin_work(24)
    hospital.now_unix_s = unix_s("2026-06-01 10:00")
    assert refused_rule(enforcer.check_still_permitted) is Rule.HOURS
    assert refused_rule(enforcer.release_result, training_result()) is Rule.HOURS


def test_a_policy_that_is_not_the_approved_one_is_refused(hospital: Hospital) -> None:
    approved = read_policy(hospital.policy_file).digest
    hospital.enforcer(approved_policy_digest=approved).admit(hospital.spec)
    hospital.permit(min_records=2)
    assert (
        refused_rule(hospital.enforcer(approved_policy_digest=approved).admit, hospital.spec)
        is Rule.POLICY_CHANGED
    )
    hospital.permit()
    (hospital.folder / "STOP").touch()
    stopped = hospital.enforcer(approved_policy_digest=approved)
    assert refused_rule(stopped.admit, hospital.spec) is Rule.KILL_SWITCH, "stopping changes no digest"


# Budgets


def test_daily_steps_are_charged_when_training_starts(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_steps_per_day=25))
    for _ in range(2):
        enforcer = hospital.enforcer()
        enforcer.admit(hospital.spec)
        enforcer.begin_work(24)  # and then the process dies
    assert refused_rule(hospital.enforcer().admit, hospital.spec) is Rule.STEPS_PER_DAY
    hospital.now_unix_s += DAY_S
    hospital.enforcer().admit(hospital.spec)


def test_task_steps_never_expire_and_exclude_other_tasks(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_steps_per_task=25))
    train(hospital)
    train(hospital)
    hospital.now_unix_s += 1000 * DAY_S
    assert refused_rule(hospital.enforcer().admit, hospital.spec) is Rule.STEPS_PER_TASK
    hospital.enforcer().admit(make_spec(seed=2))


def test_two_jobs_at_once_do_not_spend_the_same_steps(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_steps_per_day=15))
    one, other = hospital.enforcer(), hospital.enforcer()
    one.admit(hospital.spec)
    other.admit(hospital.spec)
    one.begin_work(24)
    assert refused_rule(other.begin_work, 24) is Rule.STEPS_PER_DAY


def test_an_evaluation_takes_no_steps(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_steps_per_round=1, max_steps_per_day=1, max_epochs_per_round=0.1))
    evaluate(hospital)


def test_a_clock_that_goes_back_stops_the_work(hospital: Hospital) -> None:
    train(hospital)
    hospital.now_unix_s = NOON_UNIX_S - CLOCK_TOLERANCE_S
    train(hospital, seed=3)
    assert {row.entry.time_unix_s for row in egress_rows(hospital)} == {NOON_UNIX_S}, "rows never go back"
    hospital.now_unix_s -= 1
    assert refused_rule(hospital.enforcer().admit, hospital.spec) is Rule.CLOCK
    assert refused_rule(hospital.enforcer("evaluate").admit, hospital.spec) is Rule.CLOCK


# Privacy


# Error redaction


def test_refusal_names_the_rule_and_is_an_egress_event(hospital: Hospital) -> None:
    hospital.permit(min_records=1000, share_error_messages=False)
    enforcer = hospital.enforcer()
    enforcer.admit(hospital.spec)
    with pytest.raises(PolicyRefusalError) as caught:
        enforcer.begin_work(24)
    redacted = enforcer.redact_error(caught.value)
    assert str(redacted) == f"policy rule min_records: {Rule.MIN_RECORDS.public_message}"
    assert "24" in (hospital.state / "site.log").read_text()
    assert "24" not in str(redacted)
    (egress,) = (row.entry for row in egress_rows(hospital))
    assert isinstance(egress, EgressEvent)
    assert [part.kind for part in egress.payloads] == ["refusal"]
    meta = encode_failure(redacted)
    assert decode_failure(meta) == (ExitCode.REFUSED, str(redacted))
    assert decode_refusal_rule(meta) is Rule.MIN_RECORDS


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (InvalidInputError("/srv/records/train.jsonl line 7: text: empty"), InvalidInputError),
        (JobFailedError("x"), JobFailedError),
    ],
)
def test_error_text_is_released_only_if_logs_may_leave(
    hospital: Hospital, error: InnerRoundError, kind: type[InnerRoundError]
) -> None:
    enforcer = hospital.enforcer()
    assert enforcer.redact_error(error) is error
    hospital.permit(share_error_messages=False)
    redacted = enforcer.redact_error(error)
    assert type(redacted) is kind
    assert str(error) not in str(redacted)
    assert str(error) in (hospital.state / "site.log").read_text()


def test_error_text_is_redacted_without_a_policy(hospital: Hospital) -> None:
    hospital.policy_file.unlink()
    redacted = hospital.enforcer().redact_error(InvalidInputError("/srv/records line 7"))
    assert "/srv" not in str(redacted)


def test_corrupt_egress_log_is_the_only_error_reported(hospital: Hospital) -> None:
    train(hospital)
    (hospital.state / LOG_FILE).write_text("{}\n")
    redacted = hospital.enforcer().redact_error(InvalidInputError("/srv/records line 7"))
    assert isinstance(redacted, PolicyRefusalError)
    assert redacted.rule is Rule.EGRESS_LOG


def test_every_rule_has_a_fixed_message_without_numbers() -> None:
    for rule in Rule:
        assert rule.public_message
        assert not any(character.isdigit() for character in rule.public_message.replace("24 hours", ""))


# Jobs that try to bypass the policy


def test_job_cannot_select_another_policy(hospital: Hospital) -> None:
    fields = make_spec().model_dump(mode="json", by_alias=True) | {"policy": {"tasks": "any"}}
    with pytest.raises(InvalidTaskSpecError):
        TaskSpec.parse(json.dumps(fields).encode())


def test_spec_swapped_after_admission_is_refused(hospital: Hospital) -> None:
    enforcer = hospital.enforcer()
    assert refused_rule(enforcer.begin_work, 24) is Rule.TASKS
    assert refused_rule(enforcer.release_result, training_result()) is Rule.TASKS


# Memory


LIMITED = """
import sys
sys.path.insert(0, {repository!r})
from tier_local.site.policy.schema import ResourceLimits
from tier_local.site.policy.resources import limit_memory, to_memory_refusal
import torch
limit_memory(ResourceLimits(max_memory_bytes={most}, gpu_memory_fraction=None))
torch.ones(1024, 1024)
try:
    torch.ones(1 << 29)
except (MemoryError, RuntimeError) as error:
    print(to_memory_refusal(error).rule.value)
"""


def test_memory_limit_applies_to_torch() -> None:
    script = LIMITED.format(repository=str(REPOSITORY), most=1 << 31)
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert (done.stdout, done.returncode) == ("memory\n", 0), done.stderr


def test_memory_limit_applies_to_numpy_and_gpus_are_hidden() -> None:
    script = (
        f"import sys, os; sys.path.insert(0, {str(REPOSITORY)!r})\n"
        "from tier_local.site.policy.schema import ResourceLimits\n"
        "from tier_local.site.policy.resources import limit_memory, to_memory_refusal\n"
        "import numpy\n"
        "limit_memory(ResourceLimits(max_memory_bytes=1 << 29, gpu_memory_fraction=None))\n"
        "try:\n    numpy.ones(1 << 27)\n"
        "except MemoryError as error:\n"
        "    print(to_memory_refusal(error).rule.value, repr(os.environ['CUDA_VISIBLE_DEVICES']))\n"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert (done.stdout, done.returncode) == ("memory ''\n", 0), done.stderr


def test_allocation_beyond_physical_memory_is_refused_before_the_oom_killer() -> None:
    script = (
        f"import sys; sys.path.insert(0, {str(REPOSITORY)!r})\n"
        "from tier_local.site.policy import resources\n"
        "import numpy\n"
        "free = min(resources._free_bytes())\n"
        "resources.limit_to_free_memory()\n"
        "numpy.ones(1 << 20)\n"
        "try:\n    numpy.empty(free // 8)\n"
        "except MemoryError as error:\n"
        "    print(resources.to_memory_refusal(error))\n"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert "training.gradient_checkpointing" in done.stdout, done.stderr


def test_without_a_limit_nothing_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    before = resource.getrlimit(resource.RLIMIT_DATA)
    resources.limit_memory(ResourceLimits(max_memory_bytes=None, gpu_memory_fraction=0.5))
    assert resource.getrlimit(resource.RLIMIT_DATA) == before
    assert "CUDA_VISIBLE_DEVICES" not in os.environ


@pytest.mark.parametrize(
    ("found", "fraction", "used"), [("cuda:1", 0.25, "cuda:1"), ("cuda:1", None, "cpu"), ("cpu", 0.25, "cpu")]
)
def test_gpu_memory_fraction_is_passed_to_torch(
    monkeypatch: pytest.MonkeyPatch, found: str, fraction: float | None, used: str
) -> None:
    import torch

    calls: list[object] = []
    monkeypatch.setattr(resources, "select_device", lambda _: torch.device(found))
    monkeypatch.setattr(torch.cuda, "set_per_process_memory_fraction", lambda *call: calls.append(call))
    limits = ResourceLimits(max_memory_bytes=None, gpu_memory_fraction=fraction)
    assert resources.select_permitted_device("auto", limits) == torch.device(used)
    assert calls == ([] if used == "cpu" else [(fraction, torch.device(used))])


def test_other_errors_are_not_policy_refusals() -> None:
    import torch

    assert resources.to_memory_refusal(RuntimeError("shapes do not fit")) is None
    found = resources.to_memory_refusal(torch.OutOfMemoryError("CUDA out of memory"))
    assert found is not None
    assert found.rule is Rule.GPU
