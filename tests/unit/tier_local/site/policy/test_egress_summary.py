"""A hospital sends an egress summary only if its policy allows it, and logs that it did."""

from pathlib import Path
from typing import Any

import pytest
import rfc8785

from contracts.api.status import EgressSummary, SiteHeartbeat
from contracts.digests import sha256_digest
from tests.support.local_policies import (
    MANIFEST,
    NOON_UNIX_S,
    PRIVACY_LIMITS,
    Hospital,
    make_private,
    make_tensors,
)
from tier_local.common.errors import (
    InnerRoundError,
    InvalidInputError,
    ModelNotFoundError,
    PolicyRefusalError,
)
from tier_local.common.rules import Rule
from tier_local.messages import AcceptanceReply, Failure, decode_heartbeat, encode_heartbeat
from tier_local.privacy.accounting import Usage, compute_epsilon
from tier_local.server.outcome import Heartbeats, Outcome
from tier_local.site.failures import strip_error_details
from tier_local.site.policy.egress import EgressEvent, read_rows
from tier_local.site.results import Update


def train(hospital: Hospital, seed: int) -> EgressSummary | None:
    reply = hospital.begin(hospital.admit(round_number=seed)).release(Update(make_tensors(seed)))
    return decode_heartbeat("hospital-1", reply).summary


def test_summary_needs_policy_permission_and_no_pause(tmp_path: Path) -> None:
    hospital = Hospital(tmp_path).permit()
    assert train(hospital, 1) is None
    permit = hospital.permit(share_egress_summary=True).admit()
    (tmp_path / "STOP").touch()
    assert decode_heartbeat("hospital-1", permit.fail(InvalidInputError("stopped"))).summary is None
    sent = [row.entry for row in read_rows(hospital.state) if isinstance(row.entry, EgressEvent)]
    assert [each.payloads[0].kind for each in sent] == ["adapter", "failure"]


def test_summary_counts_egress_and_is_itself_an_egress_event(tmp_path: Path) -> None:
    hospital = Hospital(tmp_path).permit(share_egress_summary=True, privacy=PRIVACY_LIMITS)
    hospital.spec = make_private(hospital.spec)
    train(hospital, 1)
    hospital.now_unix_s += 60
    summary = train(hospital, 2)
    assert summary is not None
    ((task,), budget) = summary.tasks, summary.budget
    assert [tuple(each.model_dump().values()) for each in task.totals] == [
        ("update", 2, 2 * MANIFEST.file_bytes, NOON_UNIX_S + 60, 2)
    ]
    assert task.privacy is not None
    assert budget is not None
    assert (task.privacy.epsilon, budget.max_epsilon) == (
        compute_epsilon(hospital.spec.privacy, Usage(20)),
        12,
    )
    logged = read_rows(hospital.state)[-1].entry
    assert isinstance(logged, EgressEvent)
    digest = sha256_digest(rfc8785.dumps(summary.model_dump(mode="json")))
    assert [(part.kind, part.digest) for part in logged.payloads] == [("summary", digest)]


@pytest.mark.parametrize(
    ("error", "problem"),
    [
        (PolicyRefusalError(Rule.PAUSED, ""), "paused"),
        (PolicyRefusalError(Rule.HOURS, ""), "policy_refused"),
        (strip_error_details(ModelNotFoundError("/models")), "model_missing"),
        (InvalidInputError("line 3"), "failed"),
    ],
)
def test_failure_reply_gives_the_site_problem(error: InnerRoundError, problem: str) -> None:
    heartbeats = Heartbeats()
    for reply in (Failure.from_error(error), AcceptanceReply()):
        heartbeats.record(SiteHeartbeat(name="one"), reply)
        assert [each.problem for each in heartbeats.attach(Outcome()).heartbeats] == [problem]


@pytest.mark.parametrize(
    "meta", [{}, {"heartbeat": 7}, {"heartbeat": "{"}, encode_heartbeat(SiteHeartbeat(name="another"))]
)
def test_site_reports_only_for_itself_and_malformed_reports_are_ignored(meta: dict[str, Any]) -> None:
    assert decode_heartbeat("one", meta) == SiteHeartbeat(name="one")
