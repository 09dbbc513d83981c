"""Replies that depend on records are logged and limited, and their errors are all the same."""

from pathlib import Path

import numpy as np
import pytest

from tests.support.local_policies import Hospital
from tests.support.replies import decode_refusal_rule
from tier_local.common.errors import InvalidInputError, JobFailedError, ModelNotFoundError, PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.training.scoring import StratumSums
from tier_local.site.permit import Permit
from tier_local.site.policy.budgets import DAY_S
from tier_local.site.policy.egress import EgressEvent, read_rows
from tier_local.site.results import Acceptance, SiteVote


def open_permit(hospital: Hospital) -> Permit:
    """Return the permit of a new process, after it has counted the records."""
    permit = hospital.admit("evaluate")
    hospital.begin(permit)
    return permit


def vote(permit: Permit, records: int = 24, pooled: int = 0) -> None:
    sums = StratumSums(np.array([1.5, 0.0]), np.array([records, 0]), 0.0, pooled)
    permit.release(SiteVote({"parent": sums}))


def counted_kinds(hospital: Hospital) -> list[str]:
    entries = [row.entry for row in read_rows(hospital.state)]
    return [
        each.payloads[0].kind for each in entries if isinstance(each, EgressEvent) and each.depends_on_records
    ]


def test_votes_dry_runs_and_failures_count_against_the_limit(tmp_path: Path) -> None:
    hospital = Hospital(tmp_path).permit(max_replies_per_day=3, share_egress_summary=True)
    hospital.admit().fail(ModelNotFoundError("before any record was opened"))
    permit = open_permit(hospital)
    vote(permit)
    hospital.admit(type="precheck").release(Acceptance())
    open_permit(hospital).fail(JobFailedError("in the work"))
    assert counted_kinds(hospital) == ["loss_sums", "dry_run", "failure"]
    with pytest.raises(PolicyRefusalError, match=Rule.REPLIES_PER_DAY.value):
        hospital.admit()
    hospital.now_unix_s += DAY_S
    vote(open_permit(hospital))


def test_jobs_at_the_same_time_do_not_exceed_the_limit(tmp_path: Path) -> None:
    hospital = Hospital(tmp_path).permit(max_replies_per_day=1)
    first, voting, failing = (open_permit(hospital) for _ in range(3))
    precheck = hospital.admit(type="precheck")
    vote(first)
    for reply in (lambda: vote(voting), lambda: precheck.release(Acceptance())):
        with pytest.raises(PolicyRefusalError, match=Rule.REPLIES_PER_DAY.value):
            reply()
    redacted = failing.fail(JobFailedError("in the work"))
    assert (decode_refusal_rule(redacted), counted_kinds(hospital)) == (Rule.REPLIES_PER_DAY, ["loss_sums"])


def test_errors_while_processing_records_are_indistinguishable_outside(tmp_path: Path) -> None:
    hospital = Hospital(tmp_path).permit(share_error_messages=True)
    one, other = (
        open_permit(hospital).fail(each) for each in (InvalidInputError("line 7"), JobFailedError("NaN"))
    )
    assert one == other
    assert "line 7" in (hospital.state / "site.log").read_text()


@pytest.mark.parametrize(("records", "pooled"), [(4, 20), (20, 4)])
def test_no_sum_below_the_minimum_group_size_leaves(tmp_path: Path, records: int, pooled: int) -> None:
    permit = open_permit(Hospital(tmp_path).permit(min_group_records=5))
    with pytest.raises(PolicyRefusalError, match=Rule.MIN_RECORDS.value):
        vote(permit, records, pooled)
