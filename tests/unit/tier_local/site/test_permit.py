"""Tests for the permit: when it checks the policy, what it logs, what it releases."""

import json
import os
import re
import resource
import subprocess
import sys
from functools import cache, partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from collegium.common.cli.exit_codes import ExitCode
from contracts.digests import sha256_digest
from contracts.errors import InvalidTaskSpecError
from contracts.task import TaskSpec
from tests.support.local_policies import (
    MANIFEST,
    NOON_UNIX_S,
    PRIVACY_LIMITS,
    Hospital,
    make_private,
    make_spec,
    make_tensors,
    policy_fields,
    read_texts,
    unix_s,
)
from tests.support.paths import REPOSITORY
from tests.support.replies import decode_failure, decode_refusal_rule, decode_success
from tests.support.site_requests import build_request
from tier_local.common.errors import InnerRoundError, InvalidInputError, JobFailedError, PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.training.scoring import StratumSums
from tier_local.messages import Meta
from tier_local.site.permit import Inventory, LocalWork, SitePolicy
from tier_local.site.policy import resources
from tier_local.site.policy.consent import open_ledger
from tier_local.site.policy.egress import (
    LOG_FILE,
    EgressEvent,
    EgressRow,
    Payload,
    TrainingEvent,
    read_rows,
    verify_log,
)
from tier_local.site.policy.schema import ResourceLimits, read_policy
from tier_local.site.records import RecordCache, RecordStore
from tier_local.site.results import Acceptance, Average, SiteVote, Update
from tier_local.site.scope import CLOCK_TOLERANCE_S, RequestScope
from tier_local.site.simulated import find_opt_ins
from tier_local.transfers import fetch_adapter

PARENT = make_tensors(1)
DAY_S = 86_400


@pytest.fixture
def hospital(tmp_path: Path) -> Hospital:
    (tmp_path / "records").mkdir()
    return Hospital(tmp_path).permit()


def training_result(seed: int = 2) -> Update:
    return Update(make_tensors(seed), metrics={"records": 24, "first": 1.5, "last": 0.5})


def evaluation_result() -> SiteVote:
    counts = np.array([3, 4])
    return SiteVote({"parent": StratumSums(np.array([1.5, np.nan]), counts)})


def train(hospital: Hospital, seed: int = 2, records: int = 24, round_number: int = 1) -> Meta:
    """Run a complete training job and return the released result."""
    permit = hospital.admit(round_number=round_number)
    hospital.begin(permit, records)
    permit.check()
    return permit.release(training_result(seed))


def evaluate(hospital: Hospital) -> Meta:
    permit = hospital.admit("evaluate")
    hospital.begin(permit, 8)
    return permit.release(evaluation_result())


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
    reply = decode_success(train(hospital))
    assert reply.adapter is not None
    np.testing.assert_equal(
        fetch_adapter(hospital.transport, MANIFEST, reply.adapter, hospital.folder), make_tensors(2)
    )
    assert (reply.records, reply.first_loss_nats, reply.last_loss_nats) == (24, 1.5, 0.5)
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
    permit = hospital.admit()
    hospital.begin(permit)
    (hospital.state / LOG_FILE).unlink()
    monkeypatch.setattr(hospital.transport, "publish", lambda _: pytest.fail("the adapter was published"))
    assert refused_rule(permit.release, training_result()) is Rule.EGRESS_LOG


def test_a_site_whose_policy_is_missing_refuses_everything(hospital: Hospital) -> None:
    hospital.policy_file.unlink()
    assert refused_rule(hospital.admit) is Rule.POLICY_FILE


# Each rule at its checkpoint


def work_limits(**limits: Any) -> dict[str, Any]:
    return {"work": policy_fields()["work"] | limits}


@pytest.mark.parametrize(
    ("changes", "rule"),
    [
        ({"site": "hospital-2"}, Rule.SITE),
        ({"tasks": ["0x" + "ee" * 32]}, Rule.TASKS),
        ({"base_models": ["0x" + "ee" * 32]}, Rule.BASE_MODELS),
        ({"grant": {"uses": ["evaluate", "statistics"]}}, Rule.DATASETS),
        ({"grant": {"expires_unix_s": NOON_UNIX_S}}, Rule.EXPIRED),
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
    assert refused_rule(hospital.admit) is rule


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
    permit = hospital.admit()
    assert refused_rule(hospital.begin, permit) is rule
    assert not (hospital.state / LOG_FILE).read_bytes(), "no step was begun"


def test_completion_length_limit_is_enforced(hospital: Hospital) -> None:
    hospital.store(texts := ["x" * 20, "x" * 21, "x"])
    assert read_texts(hospital.admit()) == texts
    assert read_texts(hospital.permit(max_completion_tokens=20).admit()) == [texts[0], texts[2]]


def test_epochs_use_the_effective_batch_size(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_epochs_per_round=10))
    permit = hospital.admit()
    hospital.begin(permit, 2)  # batches of 2 at most: 10 steps are 10 epochs


@pytest.mark.parametrize(
    "changes",
    [
        {"tasks": ["0x" + "ee" * 32]},
        {"grant": {"dataset": "other"}},
        {"grant": {"expires_unix_s": 0}},
        {"privacy": PRIVACY_LIMITS},
        {"min_records": 25},
        {"site": "hospital-2"},
        {"unheard_of": 1},
    ],
)
def test_policy_tightened_during_a_job_blocks_the_result(hospital: Hospital, changes: dict[str, Any]) -> None:
    permit = hospital.admit()
    hospital.begin(permit)
    hospital.permit(**changes)
    refused_rule(permit.release, training_result())
    assert [row.entry.kind for row in egress_rows(hospital)] == ["training"], "nothing has left"


@pytest.mark.parametrize("moment", ["admit", "records", "check", "release"])
def test_a_pause_works_at_every_moment(hospital: Hospital, moment: str) -> None:
    permit = hospital.admit()
    steps: dict[str, Any] = {
        "admit": hospital.admit,
        "records": lambda: hospital.begin(permit),
        "check": permit.check,
        "release": lambda: permit.release(training_result()),
    }
    for name, step in steps.items():
        if name == moment:
            (hospital.folder / "STOP").touch()
            assert refused_rule(step) is Rule.PAUSED
            return
        step()


def test_work_stops_when_the_permitted_hours_end(hospital: Hospital) -> None:
    window = {"days": ["monday"], "start": "08:00", "end": "10:00"}
    hospital.permit(hours={"time_zone": "UTC", "windows": [window]})
    hospital.now_unix_s = unix_s("2026-06-01 09:59")
    permit = hospital.admit()
    hospital.begin(permit)
    hospital.now_unix_s = unix_s("2026-06-01 10:00")
    assert refused_rule(permit.check) is Rule.HOURS
    assert refused_rule(permit.release, training_result()) is Rule.HOURS


def test_a_policy_that_is_not_the_approved_one_is_refused(hospital: Hospital) -> None:
    admit = partial(
        hospital.admit, approved_policy_digests={"hospital-1": read_policy(hospital.policy_file).digest}
    )
    admit()
    hospital.permit(min_records=2)
    assert refused_rule(admit) is Rule.POLICY_CHANGED
    hospital.permit()
    (hospital.folder / "STOP").touch()
    assert refused_rule(admit) is Rule.PAUSED, "stopping changes no digest"


# Budgets


def test_daily_steps_are_charged_when_training_starts(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_steps_per_day=25))
    for _ in range(2):
        permit = hospital.admit()
        hospital.begin(permit)  # and then the process dies
    assert refused_rule(hospital.admit) is Rule.STEPS_PER_DAY
    hospital.now_unix_s += DAY_S
    hospital.admit()


def test_task_steps_never_expire_and_exclude_other_tasks(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_steps_per_task=25))
    train(hospital)
    train(hospital)
    hospital.now_unix_s += 1000 * DAY_S
    assert refused_rule(hospital.admit) is Rule.STEPS_PER_TASK
    hospital.spec = make_spec(seed=2)
    hospital.admit()


def test_two_jobs_at_once_do_not_spend_the_same_steps(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_steps_per_day=15))
    one, other = hospital.admit(), hospital.admit()
    hospital.begin(one)
    assert refused_rule(hospital.begin, other) is Rule.STEPS_PER_DAY


def test_an_evaluation_takes_no_steps(hospital: Hospital) -> None:
    hospital.permit(**work_limits(max_steps_per_round=1, max_steps_per_day=1, max_epochs_per_round=0.1))
    evaluate(hospital)


@pytest.mark.parametrize(("work", "limit"), [(train, 4), (evaluate, 8)])
def test_a_server_that_repeats_a_round_is_stopped_by_the_log(
    hospital: Hospital, work: Any, limit: int
) -> None:
    hospital.permit(grant={"rounds": 1})
    seeds = iter(range(100))
    repeat = partial(work, hospital) if work is evaluate else lambda: work(hospital, next(seeds))
    for _ in range(limit):
        repeat()
    assert refused_rule(repeat) is Rule.ROUNDS
    hospital.permit(grant={"rounds": 1, "expires_unix_s": NOON_UNIX_S + 1})
    assert refused_rule(repeat) is Rule.ROUNDS, "a new grant does not start the count anew"
    hospital.permit(grant={"rounds": 2})
    repeat()


def test_a_grant_has_room_for_retries_and_aborted_rounds_but_no_further_round(hospital: Hospital) -> None:
    hospital.permit(grant={"rounds": 2})
    for seed, round_number in enumerate([1, 1, 2]):
        hospital.begin(hospital.admit(round_number=round_number))  # and then the process dies
        for _retry in range(3):
            train(hospital, seed, round_number=round_number)
            evaluate(hospital)
    assert refused_rule(partial(hospital.admit, round_number=3)) is Rule.ROUNDS


def test_concurrent_jobs_cannot_exceed_a_grant(hospital: Hospital) -> None:
    hospital.permit(grant={"rounds": 1})
    *permitted, last = [hospital.begin(hospital.admit()) for _ in range(5)]
    for seed, permit in enumerate(permitted):
        permit.release(training_result(seed))
    assert refused_rule(last.release, training_result(9)) is Rule.ROUNDS


def test_a_clock_that_goes_back_stops_the_work(hospital: Hospital) -> None:
    train(hospital)
    hospital.now_unix_s = NOON_UNIX_S - CLOCK_TOLERANCE_S
    train(hospital, seed=3)
    assert {row.entry.time_unix_s for row in egress_rows(hospital)} == {NOON_UNIX_S}, "rows never go back"
    hospital.now_unix_s -= 1
    assert refused_rule(hospital.admit) is Rule.CLOCK
    assert refused_rule(hospital.admit, "evaluate") is Rule.CLOCK


# Error redaction


def test_refusal_names_the_rule_and_is_an_egress_event(hospital: Hospital) -> None:
    hospital.permit(min_records=1000, share_error_messages=False)
    permit = hospital.admit()
    with pytest.raises(PolicyRefusalError) as caught:
        hospital.begin(permit)
    meta = permit.fail(caught.value)
    assert "24 usable" in (hospital.state / "site.log").read_text()
    (egress,) = (row.entry for row in egress_rows(hospital))
    assert isinstance(egress, EgressEvent)
    assert [part.kind for part in egress.payloads] == ["refusal"]
    assert decode_failure(meta) == (
        ExitCode.REFUSED,
        f"policy rule min_records: {Rule.MIN_RECORDS.public_message}",
    )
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
    permit = hospital.admit()
    assert decode_failure(permit.fail(error)) == (error.exit_code, str(error))
    hospital.permit(share_error_messages=False)
    redacted = decode_failure(permit.fail(error))
    assert redacted is not None
    assert redacted[0] == kind.exit_code
    assert str(error) not in redacted[1]
    assert str(error) in (hospital.state / "site.log").read_text()


def test_error_text_is_redacted_without_a_policy(hospital: Hospital) -> None:
    hospital.policy_file.unlink()
    redacted = hospital.policy.refuse(build_request(hospital.spec), InvalidInputError("/srv/records line 7"))
    assert "/srv" not in str(redacted)


def test_corrupt_egress_log_is_the_only_error_reported(hospital: Hospital) -> None:
    train(hospital)
    (hospital.state / LOG_FILE).write_text("{}\n")
    redacted = hospital.policy.refuse(build_request(hospital.spec), InvalidInputError("/srv/records line 7"))
    assert decode_refusal_rule(redacted) is Rule.EGRESS_LOG


def test_every_rule_has_a_fixed_message_without_numbers() -> None:
    for rule in Rule:
        assert rule.public_message
        assert not any(character.isdigit() for character in rule.public_message.replace("24 hours", ""))


# Jobs that try to bypass the policy


def test_job_cannot_select_another_policy(hospital: Hospital) -> None:
    fields = make_spec().model_dump(mode="json", by_alias=True) | {"policy": {"tasks": "any"}}
    with pytest.raises(InvalidTaskSpecError):
        TaskSpec.parse(json.dumps(fields).encode())


def test_no_result_leaves_unless_its_records_were_charged(hospital: Hospital) -> None:
    assert refused_rule(hospital.admit().release, training_result()) is Rule.DATASETS
    permit = hospital.permit(min_records=25).admit()
    refused_rule(hospital.begin, permit)
    hospital.permit()
    assert refused_rule(permit.release, training_result()) is Rule.DATASETS
    assert not egress_rows(hospital)


@pytest.mark.parametrize("request_type", ["precheck", "dry_run"])
def test_a_preliminary_request_gets_no_records(hospital: Hospital, request_type: str) -> None:
    assert refused_rule(hospital.begin, hospital.admit(type=request_type)) is Rule.DATASETS


def test_records_are_read_only_for_an_admitted_request_and_its_use(hospital: Hospital) -> None:
    hospital.store(["a note"])
    unadmitted = RequestScope(hospital.policy.site, build_request(hospital.spec))
    for scope in (unadmitted, hospital.admit("evaluate")._scope):
        assert refused_rule(RecordStore(scope).read, None, RecordCache(), None, "train") is Rule.DATASETS


def test_a_task_that_is_revoked_while_its_model_loads_opens_no_records(hospital: Hospital) -> None:
    permit = hospital.admit("evaluate")
    hospital.permit(tasks=[])
    # There is no data file, so opening it would raise another error.
    assert refused_rule(read_texts, permit) is Rule.TASKS


def test_a_permit_is_used_once(hospital: Hospital) -> None:
    released, failed = hospital.begin(hospital.admit()), hospital.begin(hospital.admit())
    assert refused_rule(read_texts, released) is Rule.DATASETS
    released.release(training_result())
    failed.fail(JobFailedError("no memory"))
    for permit in (released, failed):
        assert refused_rule(permit.release, training_result()) is Rule.DESTINATIONS


@pytest.mark.parametrize("result", [training_result(), Average(PARENT), Acceptance()])
def test_a_vote_releases_nothing_but_losses(hospital: Hospital, result: Any) -> None:
    assert refused_rule(hospital.begin(hospital.admit("evaluate")).release, result) is Rule.DESTINATIONS
    assert not egress_rows(hospital)


def test_a_masked_task_releases_no_plain_update(hospital: Hospital) -> None:
    spec, sites = make_spec(secure_aggregation=True), ["hospital-1", "two", "three"]
    hospital.spec = spec
    site = hospital.permit(**find_opt_ins(spec, sites)).policy.site.model_copy(update={"is_simulated": True})
    permit = SitePolicy(site, hospital.transport).admit(build_request(spec, members=sites))
    assert refused_rule(hospital.begin(permit).release, training_result()) is Rule.DESTINATIONS


def test_a_private_task_pays_for_its_records_and_releases_no_metrics(hospital: Hospital) -> None:
    hospital.spec = make_private(hospital.spec)
    assert refused_rule(train, hospital) is Rule.PRIVACY
    assert [row.entry.kind for row in egress_rows(hospital)] == ["training", "privacy"]


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("evaluate", {"type": "train"}),
        ("statistics", {"type": "evaluate"}),
        ("train", {"type": "statistics"}),
        ("train", {"type": "aggregate"}),
        ("train", {"type": "export"}),
        ("train", {"signatures": {}}),
        ("train", {"inner_round": 2}),
        ("train", {"start_digest": "0x" + "33" * 32}),
        ("evaluate", {"start_digest": "0x" + "33" * 32}),
    ],
)
def test_a_request_must_fit_its_job_and_task(hospital: Hospital, kind: Any, fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidInputError):
        hospital.admit(kind, **fields)


def test_an_audit_needs_no_approval_and_gets_only_consenting_training_records(hospital: Hospital) -> None:
    hospital.permit(tasks=[], privacy=PRIVACY_LIMITS).store(["withdrawn", "kept"])
    audit = LocalWork("audit", hospital.spec)
    assert refused_rule(hospital.policy.admit, audit) is Rule.DATASETS, "no data set is implied"
    permit = SitePolicy(hospital.policy.site.with_dataset("default")).admit(audit)
    withdrawn, kept = permit.read_raw()
    with open_ledger(hospital.state) as ledger:
        ledger.withdraw(ledger.hash_records([withdrawn]), 0)
    assert permit.read_raw() == [kept]
    assert refused_rule(permit._store.read_raw, "evaluate") is Rule.DATASETS
    assert not hasattr(permit, "release")
    assert not (hospital.state / LOG_FILE).exists()
    for purpose in ("rehearse", "personalize"):
        assert refused_rule(hospital.policy.admit, LocalWork(purpose, hospital.spec)) is Rule.TASKS


@pytest.mark.parametrize(
    ("purpose", "only_use"),
    [("audit", "evaluate"), ("rehearse", "evaluate"), ("personalize", "evaluate"), ("personalize", "train")],
)
def test_local_work_obeys_the_uses_and_a_pause(hospital: Hospital, purpose: Any, only_use: str) -> None:
    permit = hospital.policy.admit(request := LocalWork(purpose, hospital.spec))
    hospital.permit(grant={"uses": [only_use]})
    assert refused_rule(hospital.policy.admit, request) is Rule.DATASETS
    (hospital.permit().folder / "STOP").touch()
    assert refused_rule(permit.read_raw) is Rule.PAUSED


def test_records_can_be_found_for_a_withdrawal_without_a_policy(hospital: Hospital) -> None:
    hospital.store(["a note"])
    hospital.policy_file.unlink()
    assert len(list(hospital.policy.admit(Inventory(hospital.folder / "records")).read_all())) == 2


@cache
def read_product() -> dict[str, str]:
    """Return the source of every module of the product by its path, without `tier_local/` and `.py`."""
    return {
        str(file.relative_to(REPOSITORY).with_suffix("")).removeprefix("tier_local/"): file.read_text()
        for package in ("collegium", "contracts", "deploy", "orchestrator", "tier_global", "tier_local")
        for file in (REPOSITORY / package).rglob("*.py")
    }


READERS = {"learning/data/records", "site/records"}
# These read a file that the user names in the command, or the data of the user's simulation.
USER_FILE_READERS = {
    "learning/tasks/check",
    "learning/kinds/language/public_init",
    "hospital/cli",
    "hospital/leakage",
    "hospital/operations/withdrawals",
    "deploy/consortium/baselines",
    "deploy/consortium/consortium",
}
# These write, delete or list a data set's files, or pass their names to a permit.
FILE_MANAGERS = {
    "cli/task",
    "hospital/dataset_fit",
    "hospital/registration",
    "hospital/withdrawal",
    "nvflare/provisioning/hospital",
    "hospital/doctor",
    "site/timing",
    "nvflare/runners/sandbox_profiles",
    "deploy/consortium/partition",
    "deploy/consortium/placement",
    "deploy/consortium/simulation",
    "deploy/demo/run",
}


@pytest.mark.parametrize(
    ("pattern", "modules"),
    [
        (
            r"\b(read_records\w*|count_lines|count_records|names_patients)\b(?!\(\))",
            READERS | USER_FILE_READERS,
        ),
        (r"\b((TRAINING|HELDOUT|TEST)_FILE|RECORD_FILES)\b", READERS | USER_FILE_READERS | FILE_MANAGERS),
        (r"\bRecordStore\b", {"site/records", "site/permit", "site/mechanisms"}),
        (r"Released\(|Permit\(|\.is_admitted ?=|\bis_admitted=", {"site/permit"}),
        (r"\bencode_(reply|failure)\b", {"messages", "site/permit"}),
        (
            r"publish_chunks|transport\.publish\(",
            {"transfers", "site/permit", "server/participants"},
        ),
        (
            r"\bLocalWork\b",
            {"site/permit", "site/doctor", "site/timing", "hospital/personalization", "hospital/leakage"},
        ),
        (r"\bInventory\b", {"site/permit", "site/timing", "hospital/doctor", "hospital/hospital"}),
    ],
)
def test_no_code_goes_around_the_permit(pattern: str, modules: set[str]) -> None:
    found = {name for name, source in read_product().items() if re.search(pattern, source)}
    assert found, "the pattern is out of date"
    assert found <= modules


def test_no_site_code_publishes_a_file_itself() -> None:
    assert not [
        name for name, text in read_product().items() if name.startswith("site/") and ".publish(" in text
    ]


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
